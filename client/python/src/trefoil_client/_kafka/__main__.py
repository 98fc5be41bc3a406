"""Runs `trefoil-kafka` without its installed script."""

import sys

from .cli import main

sys.exit(main())
