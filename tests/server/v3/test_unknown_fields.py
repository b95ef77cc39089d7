"""The gateway ignores no part of a request whose loss would widen a write."""

import pytest

from kvraft.core.mvcc.messages import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from kvraft.lib.protobuf import DecodeError
from kvraft.lib.protobuf_json import decode_all
from kvraft.server.v3 import messages, unknown_fields

COMPARE = '[{"key":"aw==","target":"MOD","mod_revision":5}]'
SUCCESS = '"success":[{"request_delete_range":{"key":"aw=="}}]'


def decode(request, text):
    data = text.encode("utf-8", "surrogateescape")
    return decode_all(request, data, 1000, unknown_fields.check_unknown_field)


@pytest.mark.parametrize("name", ["Compare", "compares", "comapre", "if"])
def test_a_transaction_does_not_lose_its_misspelled_condition(name):
    with pytest.raises(DecodeError, match=f'unknown field "{name}" in TxnRequest'):
        decode(TxnRequest, f'{{"{name}":{COMPARE},{SUCCESS}}}')


@pytest.mark.parametrize(
    ("message", "text", "error"),
    [
        (TxnRequest, f'{{"compare":[],"COMPARE":{COMPARE}}}', "COMPARE"),
        (TxnRequest, f'{{"compare":{COMPARE},"compare":[]}}', "repeated"),
        (TxnRequest, f'{{{SUCCESS}}} , "compare":{COMPARE}}}', "closing brace"),
        (TxnRequest, f'{{"success":[{{"compare":{COMPARE}}}]}}', "RequestOp"),
        (TxnRequest, '{"compare":[{"key":"aw==","RangeEnd":"eg=="}]}', "RangeEnd"),
        (TxnRequest, '{"compare":[{"key":"aw==","target":"MOD","revision":5}]}', "revision"),
        (TxnRequest, '{"success":[{"requestPut":{"key":"aw==","Value":"1234"}}]}', "Value"),
        (PutRequest, '{"key":"aw==","data":"eA=="}', "data"),
        (PutRequest, '{"key":"aw==","value":"eA==","Lease":7}', "Lease"),
        (PutRequest, '{"key":"aw==","ignore-value":true}', "ignore-value"),
        (PutRequest, '{"key":"aw==","value":"eA==","prevExist":false}', "prevExist"),
        (DeleteRangeRequest, f'{{"key":"aw==","compare":{COMPARE}}}', "compare"),
        (DeleteRangeRequest, '{"key":"AA==","range_end":"AA==","limit":1}', "limit"),
        (DeleteRangeRequest, '{"key":"aw==","max_mod_revision":"9"}', "max_mod_revision"),
        (messages.CampaignRequest, '{"name":"aw==","Lease":7}', "Lease"),
        (messages.ProclaimRequest, '{"Value":"eA=="}', "Value"),
        (messages.MemberAddRequest, '{"peerURLs":["http://a:1"],"is_learner":true}', "is_learner"),
        (messages.UserAddRequest, '{"name":"u","passwd":"secret"}', "passwd"),
        (messages.UserAddRequest, '{"name":"u","no_password":true}', "no_password"),
        (messages.UserAddRequest, '{"name":"u","options":{"NoPassword":true}}', "NoPassword"),
        (messages.PasswordRequest, '{"name":"u","new_password":"secret"}', "new_password"),
        (messages.PasswordRequest, '{"name":"u","password":"caf\udce9"}', "not valid Unicode"),
        (messages.GrantRequest, '{"name":"r","perm":{"key":"aw==","type":"WRITE"}}', "type"),
    ],
)
def test_a_field_whose_loss_would_widen_a_write_is_rejected(message, text, error):
    with pytest.raises(DecodeError, match=error):
        decode(message, text)


@pytest.mark.parametrize(
    ("message", "known", "unknown"),
    [
        (TxnRequest, SUCCESS, '"later":1,"retry":null,"Compare":[]'),
        (TxnRequest, f'"compare":{COMPARE}', '"comment":"text"'),
        (PutRequest, '"key":"aw=="', '"create_revision":"2","mod_revision":"3","version":"1"'),
        (PutRequest, '"key":"aw==","value":""', '"prevKV":true,"comment":"text","Lease":"0"'),
        (DeleteRangeRequest, '"key":"aw=="', '"RangeEnd":"eg==","limit":0,"countOnly":false'),
        (DeleteRangeRequest, '"key":"aw=="', '"key":"aw==","value":"eA==","mod_revision":"3"'),
        (RangeRequest, '"key":"aw=="', '"Limit":1,"compare":[1]'),
    ],
)
def test_other_unknown_fields_are_ignored(message, known, unknown):
    assert decode(message, f"{{{known},{unknown}}}") == decode(message, f"{{{known}}}")
