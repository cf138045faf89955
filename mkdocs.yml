# The documentation site. Build it with `make docs`.
site_name: coe
site_description: Cut your inference bill with cascades of ensembles
docs_dir: docs
site_dir: build/site
exclude_docs: "*.py"
extra_css: [extra.css]
theme:
  name: material
  font: false                       # no third-party requests
  features: [navigation.top, navigation.sections, navigation.footer, content.code.copy]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: indigo}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: indigo}
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            heading_level: 3
            show_root_heading: true
            show_source: false
            show_bases: false
            members: false          # whatever the guide lists is public, so each class names its methods
            docstring_section_style: list
            docstring_options: {returns_multiple_items: false, returns_named_value: false}
            extensions: [docs/docstring_examples.py]
            merge_init_into_class: true
            separate_signature: true
            line_length: 88
            show_signature_annotations: true
markdown_extensions:
  - toc: {permalink: true}
  - pymdownx.highlight:
      extend_pygments_lang:         # the console lexer takes output such as "$7.09 saved" for a command
        - {name: console, lang: text}
  - pymdownx.superfences
validation: {links: {anchors: warn}}
nav:
  - coe: README.md
  - Manual:
      - manual/serve.md
      - manual/savings.md
      - manual/models.md
      - manual/router.md
      - manual/placement.md
      - manual/deploy.md
      - manual/bill.md
  - Models:
      - models/scikit-learn.md
      - models/formats.md
      - models/distillation.md
      - models/pytorch.md
      - models/hugging-face.md
      - models/images.md
      - models/multi-label.md
      - models/language-models.md
      - models/prompted-models.md
      - models/serve-deployments.md
  - Accuracy:
      - accuracy/guarantee.md
      - accuracy/monitoring.md
      - accuracy/retraining.md
  - Planning and cost:
      - planning/placement.md
      - planning/compare.md
      - planning/prices.md
      - planning/gpus.md
      - planning/fused-voters.md
      - planning/own-hardware.md
      - planning/edge.md
      - planning/load.md
      - planning/fleets.md
      - planning/reports.md
      - planning/statements.md
  - Operation:
      - operation/deploy.md
      - operation/cluster-files.md
      - operation/fleet.md
      - operation/replanning.md
      - operation/high-availability.md
      - operation/security.md
      - operation/storage.md
      - operation/ray-versions.md
      - operation/troubleshooting.md
  - APIs:
      - reference.md
      - api/http.md
      - api/python.md
      - api/extending.md
      - api/papers.md
  - Other uses:
      - other-uses/gateway.md
      - other-uses/llm-routing.md
      - other-uses/gateway-apis.md
      - other-uses/gateway-operations.md
      - other-uses/self-hosted-llms.md
      - other-uses/score.md
  - About:
      - about/benchmarks.md
      - about/upgrading.md
