# Scrapes the QueueBox server defined in docker-compose.yml.
global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: queuebox
    static_configs:
      - targets: ["server:7421"]
