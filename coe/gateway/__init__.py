"""An OpenAI-compatible endpoint that answers with cheap models once a route has proved that this is safe.

A chat completion passes through these modules in order:

    gateway         the ASGI application: authentication and limits (`access`), and the request's route
    route_handler   the routing decision (`routes`), and the reply that is sent
    voting          the calls to the cheap models, and the vote on their replies
    forwarding      a request to one model, and its reply as it arrives
    providers       a model's endpoints, with failover and `retries`; `calls` has the types, `accounting` the costs
    shadow          after the reply: calls to the other models, and `judges` for the replies that differ

`service` holds the routes that `config` describes, and `app` is the Ray Serve application. `exchange` is one HTTP
request and its response, `protocols` translates Anthropic's protocol and the Responses API, `replication` shares state
between gateways, `migrations` updates stored state, and `page` and `metrics` show the figures.
"""
