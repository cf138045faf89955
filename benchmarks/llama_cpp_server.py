"""Run llama.cpp's server from the `xllamacpp` wheel on one thread, for machines without a `llama-server` build.

python benchmarks/llama_cpp_server.py model.gguf --port 8001
"""

import argparse
import signal

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("model")
    parser.add_argument("--port", type=int, required=True)
    args = parser.parse_args()

    import xllamacpp

    settings = xllamacpp.CommonParams()
    settings.model.path, settings.port, settings.endpoint_metrics = args.model, args.port, True
    settings.n_parallel, settings.n_ctx = 4, 2048
    settings.cpuparams.n_threads = settings.cpuparams_batch.n_threads = 1
    server = xllamacpp.Server(settings)
    signal.pause()
