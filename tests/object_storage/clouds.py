"""Mocks of the buckets and token services of three clouds, with as much of their documented behaviour as rclone needs.

They listen on loopback. A token service takes the token `pod-writer` or `pod-reader` of a ServiceAccount, and issues
`cloud-writer` or `cloud-reader`. The bucket is called `backups`.
"""

import json
import re
import ssl
from base64 import b64encode
from hashlib import md5
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import parse_qsl, unquote, urlsplit

TOKENS = {"pod-writer": "cloud-writer", "pod-reader": "cloud-reader"}
HTTP_TIME, ISO_TIME, FUTURE = "Thu, 01 Jan 2026 00:00:00 GMT", "2026-01-01T00:00:00Z", "2099-01-01T00:00:00Z"
Reply = tuple[int, bytes | str | dict]


def xml(name: str, *children: str, **fields: object) -> str:
    return f"<{name}>{''.join([*children, *(xml(key, str(value)) for key, value in fields.items())])}</{name}>"


class Cloud(ThreadingHTTPServer):
    def __init__(self, api: type["Api"], certificates: Path | None = None, port: int = 0,
                 objects: dict[str, bytes] | None = None) -> None:
        super().__init__(("127.0.0.1", port), api)
        self.objects = {} if objects is None else objects
        self.parts: dict[str, bytes] = {}
        # The contents of objects with this suffix change in storage.
        self.damaged = "nothing"
        self.url = f"{'https' if certificates else 'http'}://127.0.0.1:{self.server_port}"
        if certificates:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificates / "s3.crt", certificates / "s3.key")
            self.socket = context.wrap_socket(self.socket, server_side=True)
        Thread(target=self.serve_forever, daemon=True).start()


class Api(BaseHTTPRequestHandler):
    server: Cloud
    protocol_version = "HTTP/1.1"

    def answer(self, path: str, query: dict[str, str], body: bytes) -> Reply:
        raise NotImplementedError

    def serve(self) -> None:
        url, self.reply_headers = urlsplit(self.path), {"Last-Modified": HTTP_TIME, "Connection": "close"}
        code, reply = self.answer(unquote(url.path), dict(parse_qsl(url.query, True)), self.read_body())
        if isinstance(reply, dict):
            reply, self.reply_headers["Content-Type"] = json.dumps(reply), "application/json"
        reply = reply.encode() if isinstance(reply, str) else reply
        self.send_response(code)
        for name, value in (self.reply_headers | {"Content-Length": str(len(reply))}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(reply)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def log_message(self, *_: object) -> None:
        """rclone's errors say enough."""

    def read_body(self) -> bytes:
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        return b"".join(iter(lambda: self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2], b""))

    def is_allowed(self, token: str) -> bool:
        return token.endswith("cloud-writer") or (token.endswith("cloud-reader") and self.command in ("GET", "HEAD"))

    def put(self, name: str, contents: bytes) -> None:
        self.server.objects[name] = contents[::-1] if name.endswith(self.server.damaged) else contents

    def listing(self, query: dict[str, str]) -> tuple[dict[str, int], list[str]]:
        """The sizes of the objects, and the folders."""
        prefix = query.get("prefix", "")
        names = sorted(name for name in self.server.objects if name.startswith(prefix))
        deeper = [name for name in names if query.get("delimiter") and "/" in name[len(prefix):]]
        folders = sorted({name[:name.index("/", len(prefix)) + 1] for name in deeper})
        return {name: len(self.server.objects[name]) for name in names if name not in deeper}, folders


class Amazon(Api):
    """STS, the agent of EKS Pod Identity, and a bucket with SSE-KMS, whose ETags only look like an MD5."""

    def etag(self, contents: bytes) -> str:
        return md5(b"encrypted" + contents).hexdigest()

    def answer(self, path: str, query: dict[str, str], body: bytes) -> Reply:
        key = {"SecretAccessKey": "secret", "Expiration": FUTURE}
        if path == "/agent":
            token = TOKENS.get(self.headers["Authorization"])
            return (200, key | {"AccessKeyId": token, "Token": "session"}) if token else (400, {"code": "InvalidToken"})
        if path == "/":
            if not (token := TOKENS.get(dict(parse_qsl(body.decode()))["WebIdentityToken"])):
                return 403, xml("ErrorResponse", xml("Error", Code="AccessDenied"))
            credentials = xml("Credentials", AccessKeyId=token, SessionToken="session", **key)
            return 200, xml("AssumeRoleWithWebIdentityResponse", AssumeRoleWithWebIdentityResult=credentials)
        if not self.is_allowed(self.headers.get("Authorization", "").partition("/")[0]):
            return 403, xml("Error", Code="AccessDenied")
        if name := path.removeprefix("/backups").lstrip("/"):
            return self.answer_for_object(name, query, body)
        sizes, folders = self.listing(query)
        files = (xml("Contents", Key=name, Size=size, LastModified=ISO_TIME) for name, size in sizes.items())
        return 200, xml("ListBucketResult", *files, *(xml("CommonPrefixes", Prefix=it) for it in folders))

    def answer_for_object(self, name: str, query: dict[str, str], body: bytes) -> Reply:
        objects, parts = self.server.objects, self.server.parts
        self.reply_headers["ETag"] = f'"{self.etag(objects.get(name, body))}"'
        if "uploads" in query:
            return 200, xml("InitiateMultipartUploadResult", UploadId=1)
        if "partNumber" in query:
            parts[query["partNumber"]] = body
        elif self.command == "POST":
            self.put(name, b"".join(parts.pop(number) for number in sorted(parts, key=int)))
            return 200, xml("CompleteMultipartUploadResult", Key=name)
        elif self.command == "PUT":
            self.put(name, body)
        elif self.command == "DELETE":
            del objects[name]
        else:
            return (200, objects[name]) if name in objects else (404, xml("Error", Code="NoSuchKey"))
        return 200, ""


class GoogleS3(Amazon):
    """Google's S3 interface. It extends Accept-Encoding before it checks the signature."""

    def etag(self, contents: bytes) -> str:
        return md5(contents).hexdigest()

    def answer(self, path: str, query: dict[str, str], body: bytes) -> Reply:
        if "accept-encoding" in self.headers["Authorization"]:
            return 403, xml("Error", Code="SignatureDoesNotMatch")
        return (400, xml("Error", Code="InvalidArgument")) if "x-id" in query else super().answer(path, query, body)


class Google(Api):
    """The Security Token Service, and the JSON interface of a bucket with uniform access."""

    def describe(self, name: str) -> dict:
        contents = self.server.objects[name]
        return {"name": name, "size": str(len(contents)), "md5Hash": b64encode(md5(contents).digest()).decode(),
                "updated": ISO_TIME, "mediaLink": f"{self.server.url}/storage/v1/b/backups/o/{name}?alt=media"}

    def answer(self, path: str, query: dict[str, str], body: bytes) -> Reply:
        def error(code: int, reason: str) -> Reply:
            return code, {"error": {"code": code, "message": reason, "errors": [{"reason": reason}]}}

        if path == "/token":
            token = TOKENS.get(dict(parse_qsl(body.decode()))["subject_token"])
            issued = {"access_token": token, "token_type": "Bearer", "expires_in": 3600}
            return (200, issued) if token else (400, {"error": "invalid_grant"})
        if not self.is_allowed(self.headers.get("Authorization", "")):
            return error(403, "forbidden")
        if "predefinedAcl" in query:
            return error(400, "invalid")
        if path == "/upload/storage/v1/b/backups/o":
            media = body.split(b"\r\n--" + self.headers.get_boundary().encode())[1]
            self.put(query["name"], media.partition(b"\r\n\r\n")[2])
            return 200, self.describe(query["name"])
        if path == "/storage/v1/b/backups/o":
            sizes, folders = self.listing(query)
            return 200, {"items": [self.describe(name) for name in sizes], "prefixes": folders}
        if (name := path.removeprefix("/storage/v1/b/backups/o/")) not in self.server.objects:
            return error(404, "notFound")
        if self.command == "DELETE":
            del self.server.objects[name]
            return 204, ""
        return 200, self.server.objects[name] if query.get("alt") == "media" else self.describe(name)


class Azure(Api):
    """Microsoft Entra ID with the tenant `tenant`, and a container of Blob Storage. Both need TLS."""

    def answer(self, path: str, query: dict[str, str], body: bytes) -> Reply:
        def error(code: int, reason: str) -> Reply:
            self.reply_headers["x-ms-error-code"] = reason
            return code, xml("Error", Code=reason)

        tenant, name = f"{self.server.url}/tenant", path.removeprefix("/backups/")
        if path.endswith("/openid-configuration"):
            return 200, {"token_endpoint": f"{tenant}/token", "authorization_endpoint": tenant, "issuer": tenant}
        if path == "/tenant/token":
            token = TOKENS.get(dict(parse_qsl(body.decode()))["client_assertion"])
            return (200, {"access_token": token, "expires_in": 3600}) if token else (401, {"error": "invalid_client"})
        if not self.is_allowed(self.headers.get("Authorization", "")):
            return error(403, "AuthorizationPermissionMismatch")
        if query.get("comp") == "list":
            sizes, folders = self.listing(query)
            blobs = (xml("Blob", xml("Properties", **{"Content-Length": size, "Last-Modified": HTTP_TIME}), Name=blob)
                     for blob, size in sizes.items())
            return 200, xml("EnumerationResults", xml("Blobs", *blobs, *(xml("BlobPrefix", Name=it) for it in folders)))
        if query.get("comp") == "block":
            self.server.parts[query["blockid"]] = body
        elif query.get("comp") == "blocklist":
            self.put(name, b"".join(map(self.server.parts.pop, re.findall("<Latest>(.*?)<", body.decode()))))
        elif self.command == "PUT":
            self.put(name, body)
        elif name not in self.server.objects:
            return error(404, "BlobNotFound")
        elif self.command == "DELETE":
            del self.server.objects[name]
            return 202, ""
        else:
            return 200, self.server.objects[name]
        return 201, ""
