"""Methods from the literature, one module per paper.

=======================  ==========================================================================================
`idk_cascades`           Wang et al., IDK Cascades, UAI 2018 (arXiv 1706.00885)
`model_cascades`         Lebovitz et al., Efficient Inference With Model Cascades, TMLR 2023
`agreement_cascades`     Kolawole et al., Cascades of Ensembles / Agreement-Based Cascading, TMLR 2025 (arXiv 2407.02348)
`learned_selection`      Guan et al., Energy-Efficient Amortized Inference with Cascaded Deep Classifiers, IJCAI 2018
                         (arXiv 1710.03368)
`freeze_inference`       Kumar et al., Accelerating Deep Learning Inference via Freezing, HotCloud 2019 (arXiv 2002.02645)
=======================  ==========================================================================================

Each module contains only what its paper adds: a search space, a trained gate, or a model. Voting and acceptance are implemented
in `coe.cascade`, which never imports this package.

Several papers share the code for learned gates: `gates` (a trained gate as a deferral rule), `gate_features`, `gate_training`
(needs torch) and `stages` (recorded outputs for training and evaluating gates).
"""
