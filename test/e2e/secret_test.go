package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestSecretPerIncarnation (SAFETY §3) checks that a node that is evicted and readmitted logs in
// with a new secret. The kernel of its old incarnation keeps retrying with the old secret and must
// never get in, whether before, during or after the fence.
func TestSecretPerIncarnation(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n2, n3 := c.Node("n2"), c.Node("n3")
	l := lun(t, c, "n3", 1<<20)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	if _, err := api.Post[api.Done](ctx, c.Nodes[0].API(), api.PathNodeSecrets,
		api.NodeSecretSet{Nodes: []string{"n2"}, On: true}); err != nil {
		t.Fatal(err)
	}
	// The leader reports a new incarnation of n2 before n2 has applied it.
	secret := func(after uint64) (s api.NodeSecret) {
		t.Helper()
		c.Wait(fmt.Sprint("n2 has the secret of an incarnation after ", after), time.Minute, func() (bool, string) {
			var err error
			s, err = api.Get[api.NodeSecret](ctx, n2.API(), api.PathNodeSecret)
			return err == nil && s.Incarnation > after, fmt.Sprint(err, s.Incarnation)
		})
		return s
	}
	login := func(s api.NodeSecret) (*initiator.Session, error) {
		cfg := initiator.Config{InitiatorName: s.Initiator}
		if s.Secret != "" {
			cfg.CHAP = &iscsi.CHAPCredentials{User: s.User, Secret: []byte(s.Secret)}
		}
		return initiator.Login(ctx, n3.IP+":3260", l.Target, cfg)
	}
	status := func(err error) iscsi.LoginStatus {
		var le *iscsi.LoginError
		if errors.As(err, &le) {
			return le.Status
		}
		return iscsi.StatusSuccess
	}
	old := secret(0)
	if _, err := login(api.NodeSecret{Initiator: old.Initiator}); status(err) != iscsi.StatusAuthFailure {
		t.Fatalf("by its name alone: %v", err)
	}
	s, err := login(old)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if st, err := n2.Status(); err != nil || !st.Nodes[1].CHAP || st.Nodes[0].CHAP {
		t.Errorf("status: %s, %v", cluster.JSON(st.Nodes), err)
	}

	// An operator evicts n2. The node is still running and requests readmission.
	if _, err := api.Post[api.Done](ctx, c.Nodes[0].API(), api.PathFenceRun,
		api.FenceRun{Node: "n2", Confirm: "n2", Reason: "test"}); err != nil {
		t.Fatal(err)
	}
	stop := make(chan struct{})
	done := make(chan struct{})
	var tries, in atomic.Int64
	go func() {
		defer close(done)
		for {
			select {
			case <-stop:
				return
			// Ten failed logins per minute would get the address throttled.
			case <-time.After(200 * time.Millisecond):
			}
			// The old secret remains valid until the eviction has reached the target.
			x, err := login(old)
			if err == nil {
				_ = x.Close()
				if tries.Load() > 0 {
					in.Add(1)
				}
				continue
			}
			tries.Add(1)
		}
	}()
	c.Wait("n2 is a member again", 40*time.Second, func() (bool, string) {
		st, err := c.Nodes[0].Status()
		if err != nil {
			return false, err.Error()
		}
		n := st.Nodes[1]
		return n.Incarnation > old.Incarnation && n.State == api.NodeOnline, cluster.JSON(n)
	})
	fresh := secret(old.Incarnation)
	if fresh.Secret == old.Secret || fresh.Initiator != old.Initiator || len(fresh.Secret) != 16 {
		t.Errorf("incarnation %d after %d, the secret is new: %v", fresh.Incarnation, old.Incarnation, fresh.Secret != old.Secret)
	}
	time.Sleep(500 * time.Millisecond)
	c.Wait("the old secret is refused", time.Minute, func() (bool, string) { return tries.Load() > 0, "no refusal" })
	close(stop)
	<-done
	if in.Load() > 0 {
		t.Errorf("the old secret opened the target %d times after it had been refused, of %d", in.Load(), tries.Load())
	}
	c.Wait("the new secret opens the target", 30*time.Second, func() (bool, string) {
		x, err := login(fresh)
		if err != nil {
			return false, err.Error()
		}
		return x.Close() == nil, "close"
	})
	if _, err := login(old); status(err) != iscsi.StatusAuthFailure {
		t.Errorf("the old secret: %v", err)
	}
	for _, n := range c.Nodes {
		if logs := n.Logs(); strings.Contains(logs, old.Secret) || strings.Contains(logs, fresh.Secret) {
			t.Errorf("a secret is in the log of %s", n.Name)
		}
	}
}
