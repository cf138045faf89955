# Files, and the `settings` of their deployment records, as written by release 0.11.0.
no line:
  file:
    models: {small: 'models:small', large: 'models:large'}
    data: rows.csv
    promise: {p99: 500 ms, load: 100/s}
  digests: {models: da4817a0e899246d, data: 567885c63a2e0753, promise: db648cded9cb6276}
line:
  file:
    models: {small: 'models:small', large: 'models:large'}
    data: rows.csv
    promise: {p99: 500 ms, load: 100/s}
    defaults: 2
  digests: {models: da4817a0e899246d, data: 567885c63a2e0753, compact_sets: b5bea41b6c623f7c, preprocessing: 079c9d12005aad81,
    tokenization: c63dace34ab4e8db, promise: 52b472536a7381bc, strong_students: b5bea41b6c623f7c, cross_validation: b5bea41b6c623f7c,
    fine_thresholds: b5bea41b6c623f7c, monitoring: 4d04ba9cca190866, lazy_advice: b5bea41b6c623f7c}
no line, repeated defaults:
  file:
    models: {small: 'models:small', large: 'models:large'}
    data: {file: rows.csv, sample: distinct}
    promise: {p99: 500 ms, load: 100/s}
    most_tiers: 2
    monitoring: audits
    fine_thresholds: true
    service: {scaling: true}
  digests: {models: da4817a0e899246d, data: 53f1e83bd1a2074c, promise: db648cded9cb6276, fine_thresholds: b5bea41b6c623f7c,
    monitoring: 4d04ba9cca190866, most_tiers: d4735e3a265e16ee, service.scaling: 0b5850760aa049cf}
line, autoscaling:
  file:
    models: {small: 'models:small', large: 'models:large'}
    data: rows.csv
    promise: {p99: 500 ms, load: 100/s}
    defaults: 2
    most_tiers: 2
    monitoring: shadow
    service:
      scaling: {min_replicas: 2}
      access: {anyone: true}
  digests: {models: da4817a0e899246d, data: 567885c63a2e0753, compact_sets: b5bea41b6c623f7c, preprocessing: 079c9d12005aad81,
    tokenization: c63dace34ab4e8db, promise: 52b472536a7381bc, strong_students: b5bea41b6c623f7c, cross_validation: b5bea41b6c623f7c,
    fine_thresholds: b5bea41b6c623f7c, extra_routers: b5bea41b6c623f7c, monitoring: c567c11479e70f7d, lazy_advice: b5bea41b6c623f7c,
    service.scaling: eb2c6a9038c22ffb}
no line, scale to zero:
  file:
    models: {small: 'models:small', large: 'models:large'}
    data: rows.csv
    promise: {p99: 500 ms, load: 100/s}
    service:
      scaling: {min_replicas: 0, max_cost: 3x}
  digests: {models: da4817a0e899246d, data: 567885c63a2e0753, promise: db648cded9cb6276, service.scaling: 9c5b925fc641b4da}
line, language models:
  file:
    models:
      small: {transformers: qwen, prompt: '{item}'}
      large: {openai: gpt-5.5}
    data: rows.csv
    promise:
      differs: at most 2% from large
      p99: 5 s
      load: {mean: 5/s, peak: 9/s}
      each_class: null
    defaults: 2
  digests: {models: 9ac736c56fb35ab7, data: 567885c63a2e0753, compact_sets: b5bea41b6c623f7c, preprocessing: 079c9d12005aad81,
    tokenization: c63dace34ab4e8db, promise: dae3e051abf869b7, strong_students: b5bea41b6c623f7c, cross_validation: b5bea41b6c623f7c,
    fine_thresholds: b5bea41b6c623f7c, monitoring: 4d04ba9cca190866, lazy_advice: b5bea41b6c623f7c}
no line, earlier ceiling:
  file:
    models: {small: 'models:small', large: 'models:large'}
    data: rows.csv
    promise: {p99: 500 ms, load: 100/s}
    service:
      scaling: {min_replicas: 2}
  digests: {models: da4817a0e899246d, data: 567885c63a2e0753, promise: db648cded9cb6276, service.scaling: a50fcddb97e08840}
