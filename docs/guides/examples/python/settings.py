import os
from pathlib import Path

config = {"bootstrap.servers": "localhost:9092"}
if path := os.environ.get("KAFKA_CONFIG"):
    lines = Path(path).read_text().splitlines()
    config = dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))
