"""Builds the configuration of a restored or imported member from its flags."""

import os
from collections.abc import Mapping
from functools import partial

import trio

from trioetcd.cli.commands import product_name
from trioetcd.cli.mounts import explain_unreadable, mount_points, volume_warnings
from trioetcd.config import MemberConfig
from trioetcd.config.build import member_config
from trioetcd.config.image import is_in_image
from trioetcd.config.sources import gather
from trioetcd.log import Logger
from trioetcd.net.sockets.names import resolve
from trioetcd.startup.rules.initial_cluster import check_initial_cluster


def new_member(flags: Mapping[str, str], log: Logger) -> MemberConfig:
    """Build and validate the new member's configuration. Raises `ConfigError` or `StartRefused`."""
    config = member_config(gather(flags, {}), data_dir_suffix=product_name())
    trio.run(partial(check_initial_cluster, config, resolve=resolve, log=log))
    if is_in_image(os.environ):
        try:
            warnings = [*volume_warnings(config.layout, mount_points())]
        except OSError as error:
            warnings = [explain_unreadable(error)]
        for warning in warnings:
            log.warning(warning)
    return config
