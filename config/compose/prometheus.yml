global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: longshore
    static_configs:
      - {targets: ["paris:5100"], labels: {region: paris}}
      - {targets: ["virginia:5100"], labels: {region: virginia}}
      - {targets: ["tokyo:5100"], labels: {region: tokyo}}
