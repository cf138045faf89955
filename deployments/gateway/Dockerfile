# The gateway for language models as an image, from the root of the checkout:
#     docker build -f deployments/gateway/Dockerfile -t coe-gateway .
#     docker run -p 8000:8000 -e OPENAI_API_KEY -v ./my-gateway:/gateway coe-gateway
# The folder has the coe.yaml with `service: {host: 0.0.0.0, access: {tokens: tokens.yaml}}`, and keeps what the routes learn in .coe.
FROM python:3.14-slim
COPY . /checkout
RUN pip install --no-cache-dir /checkout/deployments/gateway && rm -rf /checkout
WORKDIR /gateway
CMD ["coe", "gateway", "--yes"]
