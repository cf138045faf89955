"""The parts of the runner `transformers`, for models as transformers, PEFT, timm, sentence-transformers and optimum save them.

source      the options, and the files on this machine; free of torch
checkpoint  config, tokenizer and weights, each checked
tokenizer_file  the comparison of a tokenizer's class with its file
setfit      the folders and settings of SetFit
adapters    LoRA on its base model
classes     a model's labels as classes of the data
tasks       items to a network's inputs, its outputs to probabilities, and the pipeline that must give the same
embeddings  the task of a sentence encoder with a head of scikit-learn
language_model  the task of a prompted language model, which uses:
    chat_template, prompts    the prompt's text and tokens
    replies, label_tokens     the forms in which the model names a class, and their tokens
    label_tree                scores from the probabilities of these tokens
    label_likelihood          the passes through the model; shared_prefix has those of most decoders
    reply_check               the comparison with generated replies
lengths     texts in groups of similar length
packed_encoder  an encoder on joined texts
packed_passes   its comparison with the padded pass, its CUDA graphs, and its passes in a plan
"""
