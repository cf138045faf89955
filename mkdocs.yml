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
  - redirects:
      redirect_maps:                # page names of earlier releases
        agents.md: llm-routing.md
        beside-others.md: litellm-vllm-ollama.md
        bill.md: cost-reports.md
        clients.md: http-grpc-apis.md
        does-it-pay.md: estimate-savings.md
        failures.md: high-availability.md
        finance.md: cost-allocation.md
        how-it-decides.md: accuracy-guarantee.md
        hub.md: hugging-face.md
        one-address.md: llm-routing.md
        one-machine.md: on-premises.md
        own-hardware.md: on-premises.md
        own-servers.md: self-hosted-llms.md
        plan.md: cost-model.md
        running.md: deploy.md
        scale.md: autoscaling.md
        self-hosted-planning.md: self-hosted-llms.md
        server-plans.md: self-hosted-llms.md
        students.md: distillation.md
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
      - quickstart.md
      - estimate-savings.md
      - first-cascade.md
      - distillation.md
      - accuracy-guarantee.md
      - placement.md
      - load.md
      - deploy.md
      - monitoring.md
      - cost-reports.md
      - replanning.md
      - score.md
      - gateway.md
  - Reference:
      - Interfaces:
          - reference.md
          - python-api.md
          - pytorch.md
          - serve-deployments.md
          - http-grpc-apis.md
          - extending.md
      - Models and data:
          - formats.md
          - images.md
          - hugging-face.md
          - prompted-models.md
          - expensive-models.md
          - multi-label.md
          - student-recipes.md
          - projects.md
          - scoring-jobs.md
      - Methods:
          - certification.md
          - cost-model.md
          - load-files.md
          - papers.md
          - benchmarks.md
      - Hardware and clusters:
          - gpus.md
          - on-premises.md
          - edge.md
          - clusters.md
          - cluster-files.md
          - kubernetes.md
          - autoscaling.md
          - high-availability.md
      - Operations:
          - retraining.md
          - updates.md
          - rollback.md
          - teams.md
          - security.md
          - ledger.md
          - cost-allocation.md
          - troubleshooting.md
          - compatibility.md
      - LLMs:
          - llm-routing.md
          - gateway-apis.md
          - gateway-operations.md
          - litellm-vllm-ollama.md
          - self-hosted-llms.md
