models:
  first: models:first
  second: models:second
  third: models:third
  large: models:large
data: points.csv
cascade:
  - {ask: [first, second, third], answer_if: all agree}
  - large
machines: [aws/g4dn.xlarge, aws/g6.xlarge]    # one T4; one L4
timings:                                      # made up, by batch size
  first:  {T4: {1: 6 ms},   L4: {1: 5 ms},  core: {1: 1 s}}
  second: {T4: {1: 6 ms},   L4: {1: 5 ms},  core: {1: 1 s}}
  third:  {T4: {1: 40 ms},  L4: {1: 12 ms}, core: {1: 2 s}}
  large:  {T4: {1: 300 ms}, L4: {1: 80 ms}, core: {1: 20 s}}
promise: {accuracy: within 2% of large, p99: 5 s, load: 40/s}
service: {port: 8000}
