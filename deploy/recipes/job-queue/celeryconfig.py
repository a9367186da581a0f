"""Load these settings with `app.config_from_object("celeryconfig")`."""

import os

broker_url: str = os.environ["REDIS_URL"]
broker_transport_options: dict[str, float] = {"socket_connect_timeout": 0.5, "socket_timeout": 5}
# By default a worker exits after 100 attempts to connect.
broker_connection_max_retries: int | None = None
broker_connection_retry_on_startup: bool = True
# A task stays in Redis until it has run, so it may run twice.
task_acks_late: bool = True
