"""Wrong names, options and arguments."""

import pickle
import re
import typing
from datetime import datetime, timedelta

import pytest

import flota
from flota import options
from flota.testing import Brokers

WRONG = [
    ("flota.connect([])", "option brokers"),
    ("flota.connect('redis://127.0.0.1:port')", "brokers"),
    ("flota.connect(namespace='a b')", "namespace"),
    ("flota.connect(tls={'caFile': 'x'})", "did you mean ca_file"),
    ("flota.connect(password=b'secret')", "option password must be a string$"),
    ("flota.connect(placement='fixed')", 'placement must be "rehome" or "strict", not "fixed"'),
    ("flota.connect(rehome_after=-1)", "option rehome_after must be a duration"),
    ("flota.connect(rehome_after=timedelta(-1))", "option rehome_after must be a duration"),
    ("flota.connect(bootstrap='127.0.0.1:1', placement='strict')", 'placement="strict" .* instead of bootstrap'),
    ("flota.connect(discover='127.0.0.1:63000', placement='strict')", 'placement="strict" .* discovery off'),
    ("fleet.topic('a b')", "a b"),
    ("fleet.topic(b'a')", "name of a topic must be a str"),
    ("fleet.topic('\\udc80')", "Unicode"),
    ("fleet.topic('t', {'partitions': 2})", "keyword arguments"),
    ("fleet.topic('t', int, format='text')", "cannot be combined"),
    ("fleet.topic('t', format='pickle')", 'option format must be "json"'),
    ("fleet.service('s', format='pickle')", 'option format must be "json"'),
    ("fleet.topic('t', retention=3)", "must be a dict, not 3"),
    ("fleet.pool(0)", "option slots"),
    ("fleet.close(grace='soon')", "option grace"),
    ("topic.group('g', concurency=1)", "did you mean concurrency"),
    ("topic.group('g', concurrency=0)", "from 1 to"),
    ("topic.group('g', concurrency=True)", "not True"),
    ("topic.group('g', concurrency=10**5000)", "option concurrency"),
    ("topic.group('g', rate=timedelta(1))", "not this duration"),
    ("topic.group('g', fair_by_key='yes')", "True or False"),
    ("topic.group('g', track=True)", "number of seconds, a timedelta or a text"),
    ("topic.group('g', grace=float('nan'))", "not nan"),
    ("topic.group('g', pool=4)", "fleet.pool"),
    ("topic.group('g', limit={'rate': 1})", "limit.name is required"),
    ("topic.group('g').handler(3)", "must be a function"),
    ("topic.group('g').handler(lambda job: (yield))", "generator"),
    ("topic.group('g').status('7')", "7|UUID"),
    ("topic.recur('r', cron='0 8 * * *', zone='Mars')", "Mars"),
    ("topic.send(1, at=datetime.now())", "with a time zone.*not a naive datetime"),
    ("topic.send(1, delay=timedelta(-1))", "option delay"),
    ("topic.send(1, delay='10')", "option delay"),
    ("topic.send(1, key=7)", "option key"),
    ("topic.send(1, headers={'a': 1})", "dict of strings"),
    ("topic.send(1, headers={1: 'a'})", "dict of strings"),
    ("topic.send(1, countdown=5)", "the options are at, delay"),
    ("topic.send_all('abc')", "must be a list"),
    ("topic.send_all({'a': 1})", "must be a list"),
    ("topic.send_all([1, 2], unique='u')", "duplicates"),
    ("topic.send_all([1], each=str)", "returns a dict"),
    ("flota.Retry('busy', after=-1)", "option after"),
    ("flota.Job(1).progress('half')", "progress"),
    ("flota.Job(1).snooze(None)", "duration"),
    ("flota.Worker()", "at least one"),
    ("flota.Worker(print)", "print is not a handler"),
    ("flota.Worker(topic.group('g').handler(lambda: 1))", "must take one argument"),
    ("flota.Worker(*map(topic.group('g').handler, (print, repr)))", "two handlers"),
    ("Brokers(0)", "from 1 to 64"),
]


@pytest.mark.parametrize(("source", "message"), WRONG)
def test_wrong_input_fails_at_once_and_names_itself(fleet, source, message):
    names = {"flota": flota, "datetime": datetime, "timedelta": timedelta, "Brokers": Brokers}
    with pytest.raises(flota.InvalidInput, match=message) as raised:
        eval(source, names | {"fleet": fleet, "topic": fleet.topic("t")})
    assert str(pickle.loads(pickle.dumps(raised.value))) == str(raised.value)
    assert fleet.health().is_live


def test_the_types_declare_exactly_the_options_that_the_bridge_reads(fleet):
    topic, wrong = fleet.topic("t"), {"qqqqqqqq": 1}
    uses = {
        options.ConnectOptions: lambda: flota.connect(**wrong),
        options.Tls: lambda: flota.connect(tls=wrong),
        options.TopicOptions: lambda: fleet.topic("t", **wrong),
        options.Retention: lambda: fleet.topic("t", retention=wrong),
        options.StreamOptions: lambda: fleet.stream("s", **wrong),
        options.BroadcastOptions: lambda: fleet.broadcast("b", **wrong),
        options.ServiceOptions: lambda: fleet.service("s", **wrong),
        options.CallOptions: lambda: fleet.service("s").call(1, **wrong),
        options.MessageOptions: lambda: fleet.broadcast("b").publish(1, **wrong),
        options.SendOptions: lambda: topic.send(1, **wrong),
        options.RecurOptions: lambda: topic.recur("r", **wrong),
        options.GroupOptions: lambda: topic.group("g", **wrong),
        options.Limit: lambda: topic.group("g", limit=wrong),
        options.Backoff: lambda: topic.group("g", retry=wrong),
    }
    for declared, use in uses.items():
        with pytest.raises(flota.InvalidInput) as raised:
            use()
        known = re.search("the options are (.*)", str(raised.value))[1].split(", ")
        assert set(known) - {"brokers"} == declared.__optional_keys__, declared


def test_a_program_can_read_the_types_of_the_connection_options():
    assert typing.get_type_hints(options.ConnectOptions).keys() == options.ConnectOptions.__optional_keys__
