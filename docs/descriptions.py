"""The reference's descriptions of the keys and variables that have none in the code.

`docs.reference` fails if a model kind or machine has a key that is missing here.
"""

MODEL_KEYS = {
    "description": "Free text.",
    "threshold": "Decision threshold, such as `{fraud: 0.15}`; for a model with one score, the cut between its "
    "two classes.",
    "score": "For a model with one score, what `threshold` is compared with: the `raw` output, or its `sigmoid`. "
    "The [default](models/formats.md#scores-with-a-threshold) depends on the model.",
    "columns": "The table columns that the model reads, in order. Defaults to those named in its file, or all.",
    "precision": "`float32`, `float16` or `bfloat16`, for torch and transformers. By default, the planner "
    "[chooses](planning/gpus.md#precision-and-engine) on GPUs. A list makes one model of each.",
    "engine": "For torch: `torch` (default), `cuda_graphs`, `compile`, `onnxruntime` or `tensorrt`. "
    "For ONNX: `onnxruntime` (default) or "
    "`tensorrt`. Transformers also have `openvino`, and default to `fastest`. A list makes one model of each.",
    "preprocess": "For torch, a `module:function` that turns a batch into the module's input.",
    "weights": "The file or folder that a torch factory or a function loads.",
    "options": "Keyword arguments for your factory or function.",
    "classes": "The data's class names, in the order of the model's outputs. For zero-shot models, a phrase per class. "
    "For a language model, its word for each class.",
    "trusted": "Types in a `.skops` file that may be loaded although they are not a known library's.",
    "then": "Further files of a pipeline, applied in order. `{joblib: [tfidf.pkl, svm.pkl]}` is the short form.",
    "pickle": "Allows loading a pickle, which can run code. `joblib` and `pickle` imply it.",
    "sha256": "The pickle's hash, or a list for several files; required outside the project folder.",
    "modules": "Your modules whose classes the pickle refers to; usually detected.",
    "categories": "A column's category names in the order of their training codes: `{city: [Lima, Oslo]}`.",
    "gaps": "The number or category that stood for missing values in training. For CatBoost and ONNX, also one "
    "per column: `{country: NA, city: missing}`.",
    "trees": "`all`, or `best` for the trees up to the best iteration.",
    "leading_zeros": "Whether codes such as `01234` kept their zeros in training.",
    "output": "For ONNX: `logits` or `probabilities`; by default, `probabilities` after a final Softmax or Sigmoid. "
    "For an endpoint: the name of the output to read. For a deployment: the key in its dict.",
    "output_name": "The output to read, if the graph has several.",
    "image": "In the long form of a torch model: its keys `resize` to `std`.",
    "preprocessing": "In the long form: `fast` for this model alone. Prefer the top-level key.",
    "tokenization": "In the long form: `pipelined` for this model alone. Prefer the top-level key.",
    "runner_traits": "In the long form: what a custom runner can do, as in `{device: gpu}`.",
    "resize": "The shorter side of resized images, or `[height, width]`. The image keys also apply to torch.",
    "crop": "The center crop: one side, or `[height, width]`.",
    "interpolation": "`bilinear` (default), `bicubic`, or another filter of Pillow.",
    "white": "The value of a white pixel that the model expects: `1` or `255`.",
    "channels": "The channel order of images: `rgb` (default) or `bgr`.",
    "mean": "Subtracted from pixels in the range of `white`: one number, or one per channel in the model's order.",
    "std": "Divides pixels after `mean` is subtracted: one number, or one per channel.",
    "member": "The model to replay from the recorded predictions; defaults to this model's name.",
    "revision": "The full hash of the model's commit on the Hugging Face Hub.",
    "max_length": "Tokens after which a text is truncated; defaults to the model's limit.",
    "long_texts": "`truncate`, `reject` or `windows`; defaults to the key of the same name in `coe.yaml`.",
    "top_label": "Answer with the highest score of a multi-label model.",
    "tokenizer": "`file` or `class`: which to follow if `tokenizer.json` and the tokenizer's class give different "
    "tokens.",
    "half": "The same as `precision: float16`.",
    "base": "An adapter's base model, instead of the one that it names.",
    "base_revision": "The commit of that base model.",
    "hypothesis": "For zero-shot models: a sentence with `{}` for the class.",
    "head": "For embeddings: the `.skops` file of the classifier that reads them.",
    "prompt": "For an LLM: a template with `{item}`, `{classes}` or `{choices}`. For embeddings: a prefix for "
    "every text.",
    "normalize": "For embeddings: whether the head was trained on normalized vectors.",
    "student_head": "Marks the GPU variant of an encoder student. `coe` sets it.",
    "input": "An endpoint's input, if it does not describe it: `{name: x, datatype: FP64, shape: [4]}`.",
    "key": "The environment variable that holds the API key or bearer token.",
    "timeout_s": "The time limit for a request, in seconds; 60 by default. For an LLM, it includes retries.",
    "at": "The base URL of an OpenAI-compatible API.",
    "chat": "For a language model: whether to apply its chat template. The default is to apply one that exists.",
    "system": "The system prompt.",
    "chat_template_kwargs": "Variables of a language model's chat template.",
    "reply_start": "A text that a language model's reply is made to start with, before the word of its class.",
    "decoding": "`greedy` (default) reads only the tokens that tell a language model's classes apart. "
    "`likelihood` ranks the class words, whether or not the model would write one.",
    "max_tokens": "The maximum number of tokens in a reply.",
    "temperature": "0 by default; `null` omits the field.",
    "set": "Further request fields, sent as given.",
    "drop": "Request fields to omit.",
    "extract": "How to find the answer in a reply: [`label`](models/language-models.md#how-a-reply-is-read) (default), "
    "`choice` (the default with `normalise` or `letters`), `mention`, `whole`, `letter`, `number`, `boxed`, or "
    "`package.module:function`.",
    "pattern": "Instead of `extract`: a regular expression with one group. Its last match is the answer.",
    "normalise": "Applied to answers and class names before they are compared: `none` (default), `number`, `words`, or "
    "`package.module:function`.",
    "letters": "Whether replies give a letter, with A for the first class.",
    "retries": "Further attempts after a failed request; 2 by default.",
    "max_concurrency": "The maximum number of requests in flight; 16 by default, or 128 with `serve`.",
    "count_tokens": "`false` for an API that reports no token counts, which must then be priced per call.",
    "usd_per_million_prompt_tokens": "Overrides the price list.",
    "usd_per_million_completion_tokens": "Overrides the price list.",
    "usd_per_hour": "The price of each [server that you run](models/language-models.md#servers-that-you-run) "
    "behind `at`, or of each replica of a deployment.",
    "load": "The requests that one such server carries within the SLO, such as `40/s`.",
    "env": "The environment variables of a "
    "[server that `coe` starts](models/language-models.md#a-server-that-coe-starts).",
    "gpus": "Its GPUs: 0, or a power of two. By default, the fewest that hold the model. For a deployment: the "
    "GPUs of one replica; 1 by default.",
    "cpus": "Its vCPUs without a GPU; 1 by default. For a deployment: the vCPUs of one replica.",
    "parameters": "Its model's size, such as `8B`; by default read from the model's folder or the Hugging Face Hub.",
    "stall_s": "The seconds without a token, or without startup progress, after which it has failed; 120 by default.",
    "bound": "Instead of the name of a [running application](models/serve-deployments.md): a bound deployment, as "
    "`Project.create` saves it.",
    "deployment": "The deployment to call; by default the application's ingress.",
    "replicas_of": "The deployment whose replicas are timed and billed; by default `deployment`, or the only one.",
    "method": "The method to call, instead of `__call__`.",
    "batch": "Whether one call takes a whole batch, instead of one item.",
    "call": "An `async def call(handle, item)` that makes the call, as `module:function`.",
    "version": "Any value. Change it when the application serves another model.",
    "replica": "The instance type of a deployment's replicas, written as under `machines`.",
}

MACHINE_KEYS = {
    "usd_per_hour": "The price of the whole machine.",
    "quota": "The maximum number of such machines; unlimited by default.",
    "paid": "Whether all `quota` reserved or owned nodes are "
    "[paid for in any case](planning/own-hardware.md#paid-capacity). "
    "By default, only a reservation that is listed beside its on-demand type is.",
    "region": "The cloud region. Any other than the price list's needs `usd_per_hour`.",
    "market": "`on_demand`, `spot`, `reserved`, `owned`, `serverless` or `simulated`. "
    "A server that you describe defaults to `owned`, and is never released.",
    "vcpus": "The number of vCPUs.",
    "memory_gib": "The main memory.",
    "network_gbit_per_s": "Sustained bandwidth. Built in for AWS, and estimated for Google Cloud.",
    "accelerator": "The GPU type, such as `L4`.",
    "accelerators_per_node": "The number of GPUs.",
    "accelerator_memory_gib": "The memory of one GPU; required if `coe` does not know the type.",
    "accelerators": "Several GPU types with their counts: `{T4: 1, L4: 2}`.",
    "for_routers": "Whether this type runs only routers.",
    "site": "The machine's site, if it is not where queries arrive.",
    "provider": "The company that rents it out.",
    "instance_type": "The provider's name for it.",
    "source": "The origin of the price, which reports quote.",
    "date": "The date of the price.",
}

VARIABLES = {
    "COE_AGREE": "If set, every project may run its code and send its API keys without confirmation.",
    "COE_TOKEN": "The bearer token that commands send to a running service.",
    "COE_TRACEBACK": "If set, an unexpected error prints its traceback.",
    "COE_CPU_SHARE": "Set it to `1` before `ray start` on nodes whose GPUs are only declared, to run their "
    "models on the CPU.",
    "COE_PRIVATE_APIS": "`0` forbids the private APIs of Ray and uvicorn, and `1` uses them on an untested Ray.",
    "RAY_ADDRESS": "The Ray cluster to connect to.",
    "REDIS_PASSWORD": "The password of `service.redis`.",
    "NO_COLOR": "If set, output has no colors.",
    "XDG_DATA_HOME": "The parent of the `coe` folder with your updated price list; `~/.local/share` by default.",
    "XDG_CONFIG_HOME": "The parent of the `coe` folder with your confirmations; `~/.config` by default.",
    "COE_REPLICA_PORTS": "The ports on which a node's replicas and LLM servers listen, such as `31001-31020`.",
}

INTERNAL_VARIABLES = {"COE_CALL_S", "COE_CLUSTER_ID", "COE_CONTENT", "COE_FOLDER", "COE_RELEASE", "COE_SERVER_ID"}
"""Variables that `coe` sets for its own processes."""
