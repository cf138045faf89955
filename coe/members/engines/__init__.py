"""The engines that run a network, for the runners `torch` and `transformers`.

    target = target_of(member, variant)     # the device, the precision and the engine
    pending = engine.launch(inputs)         # pads to a bucket, and does not wait
    outputs = pending.result()              # the only synchronization

base             the interface
target           the choice of the device and the precision
choice           the choice of the engine
in_torch         eager and compiled torch, which uses:
    host_inputs      the way from the host's arrays to the module's tensors
    embedding_guard  indices outside an embedding
    overflow         items whose outputs are not finite in 16 bits
    rehearsal        the test whether a module can be captured, which needs no GPU
    cuda_graphs      capture, verification and replay
packed           texts that are joined without padding, which uses:
    packed_attention attention within each of them
exported         ONNX Runtime and OpenVINO
own_stream       a CUDA stream for each model of a shared replica
"""
