# Run from the checkout, on the head node of a Ray cluster with a CPU node, an L4 and a T4: serve run deployments/digits/serve.yaml
proxy_location: HeadOnly
http_options: {host: 127.0.0.1, port: 8000}
applications:
  - name: digits
    import_path: coe.serve:app
    args: {project: deployments/digits}
