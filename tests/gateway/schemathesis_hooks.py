"""Release each generated grant, so that the next request for its key does not wait."""

import requests
import schemathesis


@schemathesis.hook
def after_call(context, case, response):
    if case.path == "/v1/acquire" and response.status_code == 200:
        request = response.request
        for operation in ("extend", "release"):
            url = request.url.replace("acquire", operation)
            headers = {"Authorization": request.headers["Authorization"]}
            reply = requests.post(url, json=response.json(), headers=headers, timeout=30)
            case.operation.schema[f"/v1/{operation}"]["POST"].validate_response(reply)
