"""An operator for Widgets, with a finalizer and two admission webhooks.

It serves them at port 9443 of $WEBHOOK_HOST, with `cert.pem` and `key.pem` of the working
directory.
"""

import os

import kopf

WIDGETS = ("example.com", "v1", "widgets")


@kopf.on.startup()
def configure(settings, **_):
    host = os.environ["WEBHOOK_HOST"]
    settings.admission.server = kopf.WebhookServer(
        addr=host, port=9443, certfile="cert.pem", pkeyfile="key.pem", cafile="cert.pem"
    )
    settings.admission.managed = "widgets.example.com"
    # Wait for a manager that is down, instead of giving up after a minute.
    settings.networking.error_backoffs = [1] * 300


@kopf.on.mutate(*WIDGETS, operations=["CREATE"])
def sign(patch, userinfo, **_):
    patch.metadata.annotations["example.com/creator"] = userinfo["username"]


@kopf.on.validate(*WIDGETS)
def check(spec, warnings, **_):
    if spec.get("size") == 13:
        raise kopf.AdmissionError("13 is unlucky", code=403)
    if spec.get("size") == 12:
        warnings.append("that is close to 13")


@kopf.on.create(*WIDGETS)
@kopf.on.update(*WIDGETS)
def build(spec, patch, **_):
    patch.status["size"] = spec["size"]


@kopf.on.delete(*WIDGETS)
def dismantle(name, **_):
    print(f"dismantled {name}", flush=True)
