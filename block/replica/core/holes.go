package core

// findCommonHole completes an Op of kind Holes, whose range t has locked. A replica that does not report its
// holes counts as having data.
func (m *Member) findCommonHole(t *task) {
	a, left := Answer{ID: t.op, Hole: t.end - t.off, Replicas: 1}, 1
	report := func(holes []Range) {
		if t.canceled {
			return
		}
		if len(holes) == 0 || holes[0].Off != t.off {
			a.Hole = 0
		} else {
			a.Hole = min(a.Hole, holes[0].Len)
		}
		if left--; left == 0 {
			m.unlock(t)
			m.ready().Answers = append(m.ready().Answers, a)
			t.op = 0
		}
	}
	for _, p := range m.peers {
		if p.mode != inSync {
			continue
		}
		a.Replicas, left = a.Replicas+1, left+1
		m.sendRequest(p, Message{Type: MsgAsk, Kind: Holes, Off: t.off, Len: t.end - t.off}, func(r *Message) {
			if r == nil || r.Err != "" {
				r = &Message{}
			}
			report(r.Ranges)
		})
	}
	m.holes(t, t.whole(), report)
}
