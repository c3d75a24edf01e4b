package quorum

import (
	"context"
	"path/filepath"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// CheckPeers asks the other nodes whether the cluster has continued without this node, before
// the node takes part in Raft. A node that an operator declared dead and that is started again must
// not form a second cluster if one query can prevent it. CheckPeers returns as soon as a node in
// the same cluster incarnation reports a quorum.
func CheckPeers(cfg config.Config, id identity.Identity, standing *voters.File, clock env.Clock, log *zap.Logger) {
	st := standing.Get()
	peers := slices.Clone(id.Peers)
	for _, s := range id.Signers {
		if !slices.Contains(peers, s.Peer) {
			peers = append(peers, s.Peer)
		}
	}
	if st.Phase != race.Voting || st.Other != nil || len(peers) == 0 || mutation.Off(mutation.HalvesStop) {
		return
	}
	files, err := pki.LoadFiles(filepath.Join(cfg.DataDir, "pki"))
	if err != nil {
		return // opening the member reports the error
	}
	probe := &Prober{Files: files, Now: clock.Wall, Life: st.Incarnation}
	defer probe.Close()
	ctx, cancel := context.WithTimeout(context.Background(), cfg.Times().TTL/2)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	answers := make(chan Answer, len(peers))
	for _, p := range peers {
		wg.Go(func() {
			a, _ := probe.AskOne(ctx, p) // a failure yields an empty log, like a refusal
			answers <- a
		})
	}

	var later Answer
	for range peers {
		switch a := <-answers; {
		case a.Life == st.Incarnation && !a.NewKeys && (a.Quorate || a.Other != nil):
			return // this history has quorum, or has already detected the split brain
		case a.Life > max(st.Incarnation, later.Life) && (!a.NewKeys || a.Index > 0):
			later = a
		}
	}
	switch {
	case later.NewKeys:
		other := later.Partition(later.ID.Name, clock.Wall())
		other.NewKeys = true
		log.Error("the cluster was restored or its quorum was forced without this node, and now uses newer keys; "+
			"this node stays suspended",
			zap.Stringer("other", other), zap.String("next", "clusteradm status"))
		if err := standing.Update(func(s *voters.QuorumState) { s.Other = &other }); err != nil {
			log.Error("cannot save the record of a detected split brain", zap.Error(err))
		}
	case later.Life != 0:
		standing.SetLater(&voters.LaterIncarnation{Node: later.ID.Name, Life: later.Life, Believed: true})
	}
}
