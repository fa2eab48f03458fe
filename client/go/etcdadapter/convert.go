package etcdadapter

import (
	"corestone.example/corestone"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// enum converts between enumerations with the same numbers, and keeps an invalid one invalid.
func enum[To ~uint8, From ~int32](n From) To { return To(min(uint32(n), 255)) }

func rangeRequest(r *pb.RangeRequest) corestone.RangeRequest {
	return corestone.RangeRequest{
		Key: string(r.Key), End: string(r.RangeEnd), Limit: r.Limit, Revision: r.Revision,
		Order: enum[corestone.SortOrder](r.SortOrder), SortBy: enum[corestone.SortTarget](r.SortTarget),
		Serializable: r.Serializable, KeysOnly: r.KeysOnly, CountOnly: r.CountOnly,
		MinModRevision: r.MinModRevision, MaxModRevision: r.MaxModRevision,
		MinCreateRevision: r.MinCreateRevision, MaxCreateRevision: r.MaxCreateRevision,
	}
}

func putRequest(r *pb.PutRequest) corestone.PutRequest {
	return corestone.PutRequest{
		Key: string(r.Key), Value: r.Value, Lease: corestone.LeaseID(r.Lease),
		Previous: r.PrevKv, IgnoreValue: r.IgnoreValue, IgnoreLease: r.IgnoreLease,
	}
}

func deleteRequest(r *pb.DeleteRangeRequest) corestone.DeleteRequest {
	return corestone.DeleteRequest{Key: string(r.Key), End: string(r.RangeEnd), Previous: r.PrevKv}
}

func txnRequest(r *pb.TxnRequest) corestone.TxnRequest {
	return corestone.TxnRequest{If: each(r.Compare, compare), Then: each(r.Success, op), Else: each(r.Failure, op)}
}

func compare(c *pb.Compare) corestone.Compare {
	own := corestone.Compare{
		Key: string(c.GetKey()), End: string(c.GetRangeEnd()),
		Field: enum[corestone.Field](c.GetTarget()), Is: enum[corestone.Relation](c.GetResult()),
	}
	switch c.GetTarget() {
	case pb.Compare_VERSION:
		own.Number = c.GetVersion()
	case pb.Compare_CREATE:
		own.Number = c.GetCreateRevision()
	case pb.Compare_MOD:
		own.Number = c.GetModRevision()
	case pb.Compare_VALUE:
		own.Value = c.GetValue()
	case pb.Compare_LEASE:
		own.Number = c.GetLease()
	}
	return own
}

func op(o *pb.RequestOp) corestone.Op {
	switch r := o.Request.(type) {
	case *pb.RequestOp_RequestRange:
		return rangeRequest(r.RequestRange)
	case *pb.RequestOp_RequestPut:
		return putRequest(r.RequestPut)
	case *pb.RequestOp_RequestDeleteRange:
		return deleteRequest(r.RequestDeleteRange)
	case *pb.RequestOp_RequestTxn:
		return txnRequest(r.RequestTxn)
	}
	return nil
}

func header(h corestone.Header) *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: h.ClusterID, MemberId: h.MemberID, Revision: h.Revision, RaftTerm: h.Term}
}

func keyValue(kv corestone.KeyValue) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{
		Key: []byte(kv.Key), Value: kv.Value, Lease: int64(kv.Lease),
		CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
	}
}

func previous(kv *corestone.KeyValue) *mvccpb.KeyValue {
	if kv == nil {
		return nil
	}
	return keyValue(*kv)
}

func event(e corestone.Event) *mvccpb.Event {
	converted := &mvccpb.Event{Kv: keyValue(e.KV), PrevKv: previous(e.Previous)}
	if e.Deleted {
		converted.Type = mvccpb.Event_DELETE
	}
	return converted
}

func rangeResponse(r *corestone.RangeResponse) *pb.RangeResponse {
	return &pb.RangeResponse{Header: header(r.Header), Kvs: each(r.KVs, keyValue), More: r.More, Count: r.Count}
}

func putResponse(r *corestone.PutResponse) *pb.PutResponse {
	return &pb.PutResponse{Header: header(r.Header), PrevKv: previous(r.Previous)}
}

func deleteResponse(r *corestone.DeleteResponse) *pb.DeleteRangeResponse {
	return &pb.DeleteRangeResponse{Header: header(r.Header), Deleted: r.Deleted, PrevKvs: each(r.Previous, keyValue)}
}

func txnResponse(r *corestone.TxnResponse) *pb.TxnResponse {
	return &pb.TxnResponse{Header: header(r.Header), Succeeded: r.Succeeded, Responses: each(r.Responses, opResponse)}
}

func opResponse(r corestone.OpResponse) *pb.ResponseOp {
	switch {
	case r.Range != nil:
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: rangeResponse(r.Range)}}
	case r.Put != nil:
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponsePut{ResponsePut: putResponse(r.Put)}}
	case r.Delete != nil:
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: deleteResponse(r.Delete)}}
	}
	return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseTxn{ResponseTxn: txnResponse(r.Txn)}}
}

// each converts a list. Like protobuf, it returns nil for an empty one.
func each[From, To any](list []From, convert func(From) To) []To {
	if len(list) == 0 {
		return nil
	}
	converted := make([]To, len(list))
	for i, item := range list {
		converted[i] = convert(item)
	}
	return converted
}
