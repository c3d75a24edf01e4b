package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/initiator"
)

// idlePath is the path number of the sessions of StayLoggedIn. No multipath device of a test uses
// it, so these sessions never replace one of its sessions.
const idlePath = 4000

// StayLoggedIn keeps a session with the node until logout is called or the test ends, as the
// kernel's initiator does with every portal. Package multipath closes a path to a node that has no
// replica of its LUN, and the cluster moves no replica to a node that the initiator cannot reach.
func (n *Node) StayLoggedIn(iqn, initiatorName string) (logout func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	portal := n.IP + ":3260"
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			s, err := initiator.Login(ctx, portal, iqn, initiator.Config{InitiatorName: initiatorName, Path: idlePath})
			if err != nil {
				continue
			}
			for ctx.Err() == nil && s.Err() == nil {
				time.Sleep(200 * time.Millisecond)
			}
			_ = s.Close()
		}
	})
	logout = func() {
		cancel()
		wg.Wait()
	}
	n.c.t.Cleanup(logout)
	return logout
}
