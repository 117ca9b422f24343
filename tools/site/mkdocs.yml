# `make site` builds the manual with this file. hooks.py takes the navigation from docs/index.md.
site_name: ticketing
site_description: A distributed lock service with a FIFO queue, leases and fencing tokens
docs_dir: ../../docs
site_dir: ../../build/site
use_directory_urls: false
hooks: [hooks.py]

strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  # The theme's fonts would come from an outside host.
  font: false
  icon:
    logo: material/lock
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Switch to light mode }

plugins:
  # By default, the search leaves out common words, and so cannot find the options --since and --from.
  - search: { pipeline: [] }
  - mkdocstrings:
      handlers:
        python:
          paths: [../..]
          options:
            # A constructor without a docstring is private, and does not appear.
            filters: ["!^_", "^__init__$", "^__call__$"]
            members_order: source
            group_by_category: false
            separate_signature: true
            show_signature_annotations: true
            show_attribute_values: false
            line_length: 90
            docstring_section_style: list
            # The bases and the source name private classes.
            show_bases: false
            show_source: false
            show_root_heading: true

markdown_extensions:
  - tables
  - toc:
      permalink: true
      # The same anchors as on GitHub, so that one link works in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - { name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format "" }
        - { name: console, class: highlight, format: !!python/name:tools.site.console.format_block "" }
