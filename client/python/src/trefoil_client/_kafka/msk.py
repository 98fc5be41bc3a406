"""Logs in to Amazon MSK with IAM, through AWS's own signer and its usual sources of credentials."""

import importlib
from typing import Any

from .errors import ExportError


class MskLogin:
    def __init__(self, region: str) -> None:
        try:
            self._signer: Any = importlib.import_module("aws_msk_iam_sasl_signer.MSKAuthTokenProvider")
        except ImportError:
            raise ExportError("AWS's signer for MSK is missing; install trefoil-client with its extra [msk]") from None
        self._region = region

        # Otherwise missing credentials would show only as a timeout.
        self.token("")

    def token(self, _config: str) -> tuple[str, float]:
        """The `oauth_cb` of a client: a token, and when it expires in seconds since 1970."""
        try:
            token, expires_at_ms = self._signer.generate_auth_token(self._region)
        except Exception as error:
            # The signer raises AttributeError if it finds no credentials.
            cause = "there are no credentials" if isinstance(error, AttributeError) else error
            advice = "give this process an IAM role, or set AWS_PROFILE"
            raise ExportError(f"cannot sign a login for MSK: {cause}; {advice}") from None
        return token, expires_at_ms / 1000
