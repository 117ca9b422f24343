# Use this file as it is, or merge both sections into your configuration. Paths are relative to this file.
rule_files: [ticketing.rules.yml]
scrape_configs:
  - job_name: "<<job>>"
    scrape_interval: 5s
    # The certificates name these hosts. Scraping by pod IP would fail verification.
    static_configs:
      - targets: <<targets>>
