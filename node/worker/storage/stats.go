package storage

import (
	"fmt"
	"strconv"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/latency"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// Answer handles queries for statistics, events and set-aside replicas. No other work waits for it.
func (w *worker) Answer(t ipc.Type, body func(any) error) (any, error) {
	switch t {
	case ipc.TStats:
		var q ipc.StatsQuery
		if err := body(&q); err != nil {
			return nil, err
		}
		if q.ByVolume {
			return w.statsByVolume(), nil
		}
		return w.stats(), nil
	case ipc.TEvents:
		var q ipc.EventsAfter
		if err := body(&q); err != nil {
			return nil, err
		}
		return w.handleEventQuery(q), nil
	case ipc.TSetAside:
		var q ipc.SetAsideRequest
		if err := body(&q); err != nil {
			return nil, err
		}
		return w.aside.handleSetAsideQuery(q), nil
	}
	return nil, fmt.Errorf("unknown query %s", t)
}

// stats returns this worker's statistics, labeled with user-assigned names.
func (w *worker) stats() api.NodeStats {
	w.mu.Lock()
	want := w.mu.want
	w.mu.Unlock()
	node, names := "", map[string]string{}
	if want != nil {
		node = want.node
		for id, v := range want.storage.Volumes {
			names[id] = v.Name
		}
	}
	s, oldest := w.srv.Stats(), w.srv.Oldest()
	out := api.NodeStats{Node: node, Time: w.clock.Wall(), Worker: w.incarnation, LUNs: []api.LUNStats{},
		Sessions: []api.Session{}, Logins: s.Logins, Discoveries: s.Discoveries, Logouts: s.Logouts, Drops: s.Drops,
		Refused: s.Refused, AuthFailures: s.AuthFailures, DigestErrors: s.DigestErrors, Retransmits: s.Retransmits,
		Rejects: s.Rejects, PendingBytes: s.PendingBytes}
	for i := range s.LUNs {
		l := &s.LUNs[i]
		name := names[l.Volume]
		if name == "" {
			name = l.Volume
		}
		out.LUNs = append(out.LUNs, api.LUNStats{Node: node, Target: l.Target, LUN: int(l.Number), Volume: name, UUID: l.Volume,
			Sessions: l.Sessions, Oldest: oldest[l.Volume], IOStats: ioOf(&l.IOStats)})
	}
	for i := range s.Sessions {
		x := &s.Sessions[i]
		a := w.reps.sessionOf(node, *x)
		io := ioOf(&x.IOStats)
		a.IO = &io
		a.Local, a.Alias, a.User, a.Discovery, a.Connections = x.Local.String(), x.InitiatorAlias, x.User, x.Discovery,
			x.Connections
		a.DigestErrors, a.Retransmits, a.Rejects = x.DigestErrors, x.Retransmits, x.Rejects
		a.Params = paramsOf(x)
		out.Sessions = append(out.Sessions, a)
	}
	return out
}

// statsByVolume returns the response for ipc.StatsQuery.ByVolume.
func (w *worker) statsByVolume() api.NodeStats {
	out := api.NodeStats{Time: w.clock.Wall(), Worker: w.incarnation}
	for id, io := range w.srv.VolumeStats() {
		if io.Reads()+io.Writes() > 0 {
			out.LUNs = append(out.LUNs, api.LUNStats{UUID: id, IOStats: ioOf(io)})
		}
	}
	return out
}

func ioOf(i *target.IOStats) api.IOStats {
	out := api.IOStats{Commands: i.Commands, InProgress: i.InProgress, Reads: i.Reads(), Writes: i.Writes(), Unmaps: i.Unmaps,
		ReadBytes: i.ReadBytes, WriteBytes: i.WriteBytes, Aborted: i.Aborted, Latency: map[string]latency.Histogram{}}
	for k, n := range i.Errors {
		if n > 0 {
			if out.Errors == nil {
				out.Errors = map[string]uint64{}
			}
			out.Errors[target.ErrorKinds[k]] = n
		}
	}
	for c, h := range i.Latency {
		if h.Count() > 0 {
			out.Latency[target.IOClass(c).String()] = h
		}
	}
	return out
}

// paramsOf returns the negotiated parameters under the names of RFC 7143 section 13.
func paramsOf(s *target.SessionInfo) map[string]string {
	p := &s.Params
	yes := func(b bool) string {
		if b {
			return "Yes"
		}
		return "No"
	}
	digest := func(b bool) string {
		if b {
			return "CRC32C"
		}
		return "None"
	}
	m := map[string]string{"HeaderDigest": digest(p.HeaderDigest), "DataDigest": digest(p.DataDigest),
		"TargetRecvDataSegmentLength": strconv.Itoa(p.MaxRecv), "InitiatorRecvDataSegmentLength": strconv.Itoa(p.MaxSend)}
	if s.Discovery { // the rest is irrelevant for discovery (RFC 7143 13)
		return m
	}
	m["MaxConnections"], m["ErrorRecoveryLevel"] = strconv.Itoa(p.MaxConnections), strconv.Itoa(p.ErrorRecoveryLevel)
	m["InitialR2T"], m["ImmediateData"] = yes(p.InitialR2T), yes(p.ImmediateData)
	m["MaxBurstLength"], m["FirstBurstLength"], m["MaxOutstandingR2T"] = strconv.Itoa(p.MaxBurstLength),
		strconv.Itoa(p.FirstBurstLength), strconv.Itoa(p.MaxOutstandingR2T)
	m["DataPDUInOrder"], m["DataSequenceInOrder"] = yes(p.DataPDUInOrder), yes(p.DataSequenceInOrder)
	m["DefaultTime2Wait"], m["DefaultTime2Retain"] = strconv.Itoa(p.DefaultTime2Wait), strconv.Itoa(p.DefaultTime2Retain)
	return m
}
