from collections.abc import Iterator
from urllib.request import urlopen

import pytest
import tidemark


@pytest.fixture(scope="session")
def kafka() -> Iterator[tidemark.Cluster]:
    with tidemark.start(nodes=3, settings={"default_partitions": 6}) as cluster:
        yield cluster


def test_the_registry_is_empty(kafka: tidemark.Cluster) -> None:
    with urlopen(f"{kafka.schema_registry_url}/subjects") as response:
        assert response.read() == b"[]"
