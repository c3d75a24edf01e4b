package target

import (
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// onText answers SendTargets and renegotiates MaxRecvDataSegmentLength.
func (c *conn) onText(b *iscsi.BHS) error {
	var p iscsi.TextRequest
	if err := p.Decode(b); err != nil {
		return err
	}
	if !p.Immediate && !c.s.inWindow(p.CmdSN) {
		return c.r.DiscardData()
	}
	data, err := c.r.AppendData(nil)
	if err != nil {
		return err
	}
	h := *b
	c.s.order(turn{c: c, f: func() {
		if why := c.textStep(&p, data); why != 0 {
			c.rejectPDU(&h, nil, why)
		}
	}}, p.CmdSN, p.Immediate)
	return nil
}

// textStep handles a text request, or returns the reason to reject it.
func (c *conn) textStep(p *iscsi.TextRequest, data []byte) iscsi.RejectReason {
	c.text.Lock()
	defer c.text.Unlock()
	x := &c.text
	reset := func() { x.in, x.out, x.ttt = iscsi.TextBuffer{}, iscsi.TextQueue{}, iscsi.ReservedTag }
	bad := func(why iscsi.RejectReason, s string) iscsi.RejectReason {
		reset()
		c.log.Debug("bad text request", zap.String("why", s))
		return why
	}
	if p.TTT != iscsi.ReservedTag && p.TTT != x.ttt {
		return bad(iscsi.RejectInvalidField, "unknown target transfer tag")
	}
	if p.TTT == iscsi.ReservedTag { // a new exchange resets what was open (§11.10.4)
		reset()
	}
	if x.out.Empty() {
		pairs, err := x.in.Add(data, p.Continue)
		if err != nil {
			return bad(iscsi.RejectProtocolError, err.Error())
		}
		if p.Continue {
			x.ttt = c.ttt()
			c.queue(response{pdu: &iscsi.TextResponse{ITT: p.ITT, TTT: x.ttt}})
			return 0
		}
		var rest []iscsi.Pair
		for _, kv := range pairs {
			if kv.Key == iscsi.KeySendTargets {
				x.out.Put(c.srv.sendTargets(c, kv.Value)...)
			} else {
				rest = append(rest, kv)
			}
		}
		reply, err := x.neg.Receive(rest)
		if err != nil {
			return bad(iscsi.RejectProtocolError, err.Error())
		}
		x.out.Put(reply...)
		np := x.neg.Params()
		c.flushing.Lock()
		c.w.MaxData = c.s.limits.sendLimit(np.MaxSend)
		c.flushing.Unlock()
	} else if len(data) > 0 {
		return bad(iscsi.RejectProtocolError, "a request that continues a response must not contain text")
	}

	c.flushing.Lock()
	limit := c.w.MaxData
	c.flushing.Unlock()
	seg, more := x.out.Next(limit)
	resp := &iscsi.TextResponse{Final: !more && p.Final, Continue: more, ITT: p.ITT, TTT: iscsi.ReservedTag}
	x.ttt = iscsi.ReservedTag
	if !resp.Final {
		x.ttt = c.ttt()
		resp.TTT = x.ttt
	}

	c.queue(response{pdu: resp, data: seg})
	return 0
}

// ttt returns a new target transfer tag.
func (c *conn) ttt() uint32 {
	n := c.nextTTT.Add(1)
	if n >= pingTTT {
		c.nextTTT.Store(1)
		n = 1
	}
	return n
}
