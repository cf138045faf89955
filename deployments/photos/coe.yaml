models:
  mobilenet: {transformers: timm/mobilenetv3_large_100.ra_in1k, revision: 96f46a1c52932f27492dff66c72378eb99b443a7}
  efficientnet: {transformers: timm/efficientnet_b0.ra_in1k, revision: 1b5383e5f79cc0f7fc067e372f8f26a5fa73f26a}
  resnet: {transformers: microsoft/resnet-18, revision: 65a5785d9156231087c481e0c7dd33a5ff6f7e3e}
  large: {transformers: google/vit-base-patch16-224, revision: 3f49326eb077187dfe1c2a2bb15fbd74e6ab91e3}
data: images     # a folder of photos without labels
cascade:
  - {ask: [mobilenet, efficientnet, resnet], answer_if: all agree}
  - large
machines: [{here: {accelerators_per_node: 0, usd_per_hour: 0.10}}]     # this machine's CPUs
promise: {differs: at most 10% from large, p99: 30 s, load: 1.2/s}
