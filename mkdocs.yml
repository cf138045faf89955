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
  features: [navigation.top, content.code.copy]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: indigo}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: indigo}
plugins:
  - search
  - redirects:
      redirect_maps:                # page names of earlier releases
        beside-others.md: litellm-vllm-ollama.md
        bill.md: cost-reports.md
        clients.md: http-grpc-apis.md
        does-it-pay.md: estimate-savings.md
        failures.md: high-availability.md
        finance.md: cost-allocation.md
        how-it-decides.md: accuracy-guarantee.md
        hub.md: hugging-face.md
        one-address.md: llm-routing.md
        own-hardware.md: on-premises.md
        own-servers.md: self-hosted-llms.md
        plan.md: cost-model.md
        running.md: deploy.md
        scale.md: autoscaling.md
        server-plans.md: self-hosted-planning.md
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
  - Quickstart: quickstart.md
  - Guides:
      - Serve a cascade: first-cascade.md
      - Estimate savings: estimate-savings.md
      - Describe your load: load.md
      - Write your own cascade and placement: placement.md
      - Distillation from one model: distillation.md
      - Score a table: score.md
      - Hugging Face models: hugging-face.md
      - GPUs: gpus.md
      - Your own hardware: on-premises.md
      - One machine: one-machine.md
      - Deploy and monitor: deploy.md
      - AWS, Google Cloud and Kubernetes: cluster-files.md
      - Extend coe: extending.md
  - LLM gateway:
      - LLM gateway: gateway.md
      - LLM routing and its guarantee: llm-routing.md
      - Agents and prompt caching: agents.md
      - LiteLLM, vLLM and Ollama: litellm-vllm-ollama.md
      - Plan self-hosted LLMs: self-hosted-planning.md
      - Run self-hosted LLMs: self-hosted-llms.md
  - Concepts:
      - Cascades and the accuracy guarantee: accuracy-guarantee.md
      - Placement and cost model: cost-model.md
      - Methods from the literature: papers.md
  - Operations:
      - Autoscaling and throughput: autoscaling.md
      - High availability: high-availability.md
      - Security: security.md
      - Cost reports: cost-reports.md
      - Ledger: ledger.md
      - Cost allocation and FOCUS: cost-allocation.md
      - Troubleshooting: troubleshooting.md
  - Reference:
      - Command and configuration reference: reference.md
      - Python API: python-api.md
      - HTTP and gRPC APIs: http-grpc-apis.md
      - Gateway APIs and providers: gateway-apis.md
      - Model and data formats: formats.md
      - Projects and caching: projects.md
      - Compatibility and upgrading: compatibility.md
  - Benchmarks: benchmarks.md
