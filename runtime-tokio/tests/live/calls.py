"""A service and a caller that know nothing of Flota, as other systems write them: a socket, lists and JSON.

calls.py call PORT SERVICE BODY    one call; prints the whole reply
calls.py serve PORT SERVICE COUNT  answers so many requests with their bodies in capitals

With CLOCK_AHEAD=SECONDS their clocks are wrong by that.
"""
import json, os, socket, sys, time, uuid


class Redis:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", int(port)), timeout=30)
        self.file = self.socket.makefile("rb")

    def send(self, *commands):
        text = b""
        for words in commands:
            words = [str(word).encode() for word in words]
            text += b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        self.socket.sendall(text)

    def read(self):
        line = self.file.readline()
        kind, rest = line[:1], int(line[1:])
        if kind == b"$" and rest >= 0:
            return self.file.read(rest + 2)[:-2].decode()
        if kind == b"*" and rest >= 0:
            return [self.read() for _ in range(rest)]
        return rest if kind == b":" else None


def now():
    return int((time.time() + float(os.environ.get("CLOCK_AHEAD", 0))) * 1000)


def call(redis, service, body):
    channel = f"chan:{uuid.uuid4()}"
    request = {"date": now(), "content_type": "text/plain", "reply_to": channel, "body": body}
    queue = f"req:{service}:{now() // 60000}"
    redis.send(["RPUSH", queue, json.dumps(request)], ["EXPIRE", queue, 90], ["BLPOP", channel, 10])
    return [redis.read() for _ in range(3)][2][1]


def serve(redis, service, count):
    while count > 0:
        minute = now() // 60000
        redis.send(["BLPOP", *(f"req:{service}:{m}" for m in (minute - 1, minute, minute + 1)), 1])
        found = redis.read()
        if not found:
            continue
        request = json.loads(found[1])
        reply = {"date": now(), "server_id": "python", "think_time": 1, "body": request["body"].upper()}
        redis.send(["RPUSH", request["reply_to"], json.dumps(reply)], ["EXPIRE", request["reply_to"], 30])
        redis.read(), redis.read()
        count -= 1


if __name__ == "__main__":
    mode, port, service, rest = sys.argv[1:]
    if mode == "call":
        print(call(Redis(port), service, rest))
    else:
        serve(Redis(port), service, int(rest))
