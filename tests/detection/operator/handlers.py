"""A correct kopf operator: each Database gets a ConfigMap, whose name goes into its status."""

import kopf
import kubernetes

RETRY_S = 1
RETRIES = 300
REQUEST_TIMEOUT_S = 10


@kopf.on.startup()
def configure(settings, **_):
    kubernetes.config.load_kube_config()
    settings.posting.enabled = False
    # kopf drops an event, or exits, once the retries of one of its own requests have run out.
    settings.networking.error_backoffs = [RETRY_S] * RETRIES


@kopf.on.resume("example.com", "databases", backoff=RETRY_S)
@kopf.on.create("example.com", "databases", backoff=RETRY_S)
@kopf.on.update("example.com", "databases", backoff=RETRY_S)
def provision(name, namespace, spec, patch, **_):
    """Apply the ConfigMap. Its name is fixed, so a retry does no harm."""
    settings = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name},
        "data": {"image": spec["image"]},
    }
    kopf.adopt(settings)
    kubernetes.client.CoreV1Api().patch_namespaced_config_map(
        name,
        namespace,
        settings,
        field_manager="databases",
        force=True,
        _content_type="application/apply-patch+yaml",
        _request_timeout=REQUEST_TIMEOUT_S,
    )
    patch.status["settings"] = name
