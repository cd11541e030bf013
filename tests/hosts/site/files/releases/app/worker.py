"""Measures the file of each new upload."""

import time
from pathlib import Path

import django
from django.apps import apps
from django.db import OperationalError, connection
from shop import record_ready

django.setup()
uploads = apps.get_model("shop", "Upload").objects
Path("/tmp/ready").touch()
record_ready()
while True:
    try:
        for upload in uploads.filter(size=None):
            upload.size = upload.file.size
            upload.save()
    except OperationalError:
        # The server has failed over, and the next query connects again.
        connection.close()
    time.sleep(1)
