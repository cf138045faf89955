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
  - quickstart.md
  - Manual:
      - manual/serve.md
      - manual/savings.md
      - manual/models.md
      - manual/router.md
      - manual/placement.md
      - manual/deploy.md
      - manual/bill.md
  - Guides:
      - Models:
          - first-cascade.md
          - distillation.md
          - retraining.md
          - pytorch.md
          - serve-deployments.md
          - accuracy-guarantee.md
      - Hardware:
          - gpus.md
          - load.md
          - autoscaling.md
          - cluster-files.md
          - on-premises.md
          - edge.md
      - Operations:
          - deploy.md
          - ray-versions.md
          - updates.md
          - services.md
          - monitoring.md
          - cost-reports.md
          - replanning.md
          - high-availability.md
          - security.md
          - troubleshooting.md
  - Reference:
      - Interfaces:
          - reference.md
          - placement.md
          - python-api.md
          - http-grpc-apis.md
          - extending.md
      - Models and data:
          - formats.md
          - images.md
          - hugging-face.md
          - prompted-models.md
          - expensive-models.md
          - multi-label.md
      - Methods:
          - certification.md
          - cost-model.md
          - papers.md
          - benchmarks.md
      - Records and releases:
          - ledger.md
          - cost-allocation.md
          - projects.md
          - compatibility.md
  - Other uses:
      - Tables:
          - score.md
      - LLM requests:
          - gateway.md
          - llm-routing.md
          - gateway-apis.md
          - gateway-operations.md
          - self-hosted-llms.md
