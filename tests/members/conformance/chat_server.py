"""A chat server that replies with the first word of the prompt. The port is its last argument."""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def reply(request):
    word = request["messages"][-1]["content"].split()[0]
    choice = {"message": {"role": "assistant", "content": word}, "finish_reason": "stop"}
    return {"choices": [choice], "usage": {"prompt_tokens": 2, "completion_tokens": 1}}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self._send({"data": [{"id": "default"}]})

    def do_POST(self):
        self._send(reply(json.loads(self.rfile.read(int(self.headers["Content-Length"])))))

    def _send(self, value):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())


if __name__ == "__main__":
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[-1])), Handler).serve_forever()
