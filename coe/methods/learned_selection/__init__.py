"""Energy-Efficient Amortized Inference with Cascaded Deep Classifiers (Guan et al., IJCAI 2018, arXiv 1710.03368).

Classifiers run in order of increasing depth, and after each one a learned policy decides whether to stop. The policy is trained
to minimize the loss plus a penalty on the total energy used.

    train = predictions.split("train")                                                 # not used for search or certification
    stages = stages_of(cascade, train, costs={"small": 1.0, "large": 12.5})            # FLOPs, joules or dollars
    gates = policy.train(stages, trade=0.1)
    cascade = cascade_of(gates, cascade, train, folder="gates")                        # then calibrate and certify it

`policy` learns when to stop for fixed classifiers, whereas the paper trains the classifiers, too. It needs torch.
"""
