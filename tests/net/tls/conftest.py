"""Fixtures for the TLS tests."""

from pathlib import Path

import pytest
import trustme

from tests.net.tls.authority import Authority


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), Path(tmp_path_factory.mktemp("certificates")))
