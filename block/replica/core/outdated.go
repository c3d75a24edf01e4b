package core

// A crash can leave blocks that the store cannot verify. A replica that is out of sync may have the
// version of such a block that matches its checksum, and the resync would overwrite that version. The
// primary therefore offers it to the store first, which repairs the block or keeps both versions
// (SAFETY §1.51 and §1.52).

// offerOutdated offers the store what the replicas that are being resynced have in the given blocks,
// which t has locked. ok is false if the store could not handle an offer. It does not call then if the
// term has ended.
func (m *Member) offerOutdated(t *task, blocks []Range, then func(ok bool)) {
	steps := newCountdown(t, then)
	for _, p := range m.peers {
		if p.mode != following && p.mode != joining {
			continue
		}
		for _, x := range blocks {
			steps.add()
			m.sendRequest(p, Message{Type: MsgAsk, Kind: Read, Off: x.Off, Len: x.Len}, func(a *Message) {
				switch {
				case t.canceled:
				case a == nil || a.Err != "":
					steps.done(true)
				default:
					m.runAction(Action{Kind: Offer, Off: x.Off, Len: x.Len, Data: a.Data}, func(r Result) { steps.done(r.Err == nil) })
				}
			})
		}
	}
	steps.done(true)
}

// fetchEach is like fetch. If byBlock is set and no replica can read all of x, it tries each block,
// because an interrupted write on every replica must not prevent the repair of the block next to it.
func (m *Member) fetchEach(t *task, x Range, byBlock bool, then func()) {
	m.fetch(t, x, 0, func(ok bool) {
		if ok || !byBlock || x.Len <= SumSize || t.canceled {
			then()
			return
		}
		left := (x.Len + SumSize - 1) / SumSize
		for off := x.Off; off < x.end(); off += SumSize {
			m.fetch(t, Range{off, min(SumSize, x.end()-off)}, 0, func(bool) {
				if left--; left == 0 {
					then()
				}
			})
		}
	})
}
