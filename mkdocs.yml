# The guide as a site: make docs
site_name: coe
site_description: Cut your inference bill with cascades of ensembles
docs_dir: docs
site_dir: build/site
exclude_docs: "*.py"
theme:
  name: material
  font: false                       # loads nothing from elsewhere
  features: [navigation.top, content.code.copy]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: indigo}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: indigo}
plugins: [search]
markdown_extensions:
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences
validation: {links: {anchors: warn}}
nav:
  - The guide: README.md
  - Does it pay?: does-it-pay.md
  - Start from one model: students.md
  - First cascade: first-cascade.md
  - Model and data formats: formats.md
  - Models from the hub: hub.md
  - Language models:
      - When cheap ones may answer: one-address.md
      - Agents and prompt caches: agents.md
      - The gateway: gateway.md
      - Beside LiteLLM, vLLM and Ollama: beside-others.md
      - Planning your own servers: server-plans.md
      - Running your own servers: own-servers.md
  - How it decides: how-it-decides.md
  - The plan: plan.md
  - GPUs: gpus.md
  - Write your own cascade and placement: placement.md
  - Running it:
      - Running it: running.md
      - Cluster files: cluster-files.md
      - Failures: failures.md
      - Scale: scale.md
      - How clients ask: clients.md
      - Security: security.md
  - The bill:
      - The bill: bill.md
      - The ledger: ledger.md
      - For the finance department: finance.md
  - Compatibility: compatibility.md
  - The papers: papers.md
  - Extending it: extending.md
  - Reference: reference.md
