name: shop
models:
  first:  models:first
  second: models:second
  third:  models:third
  large:  models:large
data: points.csv
machines: [aws/c7i.large, aws/g4dn.xlarge]
escalate_on: disagreement
timings:
  first:  {core: {1: 0.03 ms, 64: 0.04 ms}}
  second: {core: {1: 0.03 ms, 64: 0.04 ms}}
  third:  {core: {1: 0.04 ms, 64: 0.05 ms}}
  large:  {core: {1: 20 s}, T4: {1: 1 s}}
promise: {accuracy: within 1% of large, p99: 10 s, load: {mean: 3/s, peak: 10/s}}
service:
  scaling: true
  ledger: {compress: true, sample: 0.01}
  billing: {tags: {team: search}}
