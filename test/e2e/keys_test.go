package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// adjustableClocks lets a test move the wall clocks of nodes that have not started yet.
func adjustableClocks(t *testing.T, nodes ...*cluster.Node) (set func(d time.Duration, nodes ...*cluster.Node)) {
	t.Helper()
	file := func(n *cluster.Node) string { return filepath.Join(n.Dir, "wall") }
	for _, n := range nodes {
		n.Env = append(n.Env, "BLOCKHOUSE_WALL="+file(n))
	}
	return func(d time.Duration, nodes ...*cluster.Node) {
		t.Helper()
		for _, n := range nodes {
			// A node that read a truncated file would see its clock jump back by years.
			if err := os.WriteFile(file(n)+".new", []byte(d.String()), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := os.Rename(file(n)+".new", file(n)); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// certificates loads the node's certificates. A running node replaces the files one at a time, so
// certificates waits until they match each other.
func certificates(t *testing.T, n *cluster.Node) (f *pki.Files) {
	t.Helper()
	testwait.Until(t, "the certificates of "+n.Name+" match", time.Minute, func() (err error) {
		f, err = pki.LoadFiles(filepath.Join(n.Dir, "data", "pki"))
		return err
	})
	return f
}

// anotherKey issues a certificate for a node name, with a key that the node itself does not have.
// The node by must have the CA's key.
func anotherKey(t *testing.T, by *cluster.Node, name string) *pki.Files {
	t.Helper()
	ca, err := pki.LoadCA(filepath.Join(by.Dir, "data", "pki"))
	if err != nil {
		t.Fatal(err)
	}
	cert, key, err := ca.Issue(pki.Node, name, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	f, err := pki.NewFiles(cert, key, pki.EncodeCAs(ca.Cert))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// allOnline waits until all nodes are online and the cluster has a quorum.
func allOnline(c *cluster.Cluster, by *cluster.Node) {
	c.Wait("all nodes are online", 90*time.Second, func() (bool, string) {
		s, err := by.Status()
		if err != nil {
			return false, err.Error()
		}
		for _, n := range s.Nodes {
			if n.State != api.NodeOnline {
				return false, cluster.JSON(s.Problems)
			}
		}
		return len(s.Nodes) == len(c.Nodes) && s.Quorum.Quorate, cluster.JSON(s.Problems)
	})
}

func rotateKeys(t *testing.T, c *cluster.Cluster, by *cluster.Node, q api.RotateKeys) api.KeyChange {
	t.Helper()
	k, err := retryIfUnknown(t, func(ctx context.Context) (api.KeyChange, error) {
		return api.Post[api.KeyChange](ctx, by.API(), api.PathKeys, q)
	})
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func waitKeys(t *testing.T, c *cluster.Cluster, by *cluster.Node, what string, ok func(k api.KeyChange) bool) {
	t.Helper()
	c.Wait(what, 60*time.Second, func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		k, err := api.Get[api.KeyChange](ctx, by.API(), api.PathKeys)
		return err == nil && ok(k), fmt.Sprint(cluster.JSON(k), err)
	})
}

func done(k api.KeyChange) bool { return k.Phase == "done" }

// TestKeyRotationUnderIO rotates the cluster's keys, advances the clocks by years so that the
// certificates are renewed, and restarts every control process. Meanwhile a host writes to a volume
// with three replicas over one connection, and must not be disturbed. The old keys, which a removed
// machine may still have, must be rejected afterward.
func TestKeyRotationUnderIO(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("wan"))
	wall := adjustableClocks(t, c.Nodes...)
	c.Up()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	n1 := c.Nodes[0]
	iqn := n1.OpenTarget(ctx, "disks")
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.LUN, error) {
		return api.Post[api.LUN](ctx, n1.API(), api.PathLUNs,
			api.LUNCreate{Target: iqn, Volume: "v1", Size: 16 << 20, Replicas: 3, Node: "n1", LUN: 1, RequestID: "lun"})
	}); err != nil {
		t.Fatal(err)
	}
	waitVolume(ctx, t, c, n1.API(), "v1", "three replicas", func(v *api.Volume) bool { return len(v.ISR) == 3 })
	s := startStream(t, n1.IP+":3260", iqn, 2)
	// This target requires a CHAP secret, which is stored in the Raft log under the old key.
	secret := "0123456789abcd"
	safe := n1.OpenTarget(ctx, "safe")
	if _, err := api.Post[api.Account](ctx, n1.API(), api.PathAccounts,
		api.AccountCreate{Name: "alice", Secret: secret}); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Post[api.Account](ctx, n1.API(), api.PathBindings,
		api.AccountBind{Target: safe, Account: "alice"}); err != nil {
		t.Fatal(err)
	}
	login := func(why string) {
		t.Helper()
		c.Wait("alice logs in "+why, 30*time.Second, func() (bool, string) {
			x, err := initiator.Login(ctx, c.Nodes[1].IP+":3260", safe,
				initiator.Config{InitiatorName: "iqn.2026-11.test:alice",
					CHAP: &iscsi.CHAPCredentials{User: "alice", Secret: []byte(secret)}})
			if err == nil {
				_ = x.Close()
			}
			return err == nil, fmt.Sprint(err)
		})
	}
	login("at first")

	//  1. Rotate the keys.
	stolen := certificates(t, c.Nodes[2])
	if said := getAPI(t, &stolen.Cert, "1", n1); !strings.Contains(said, `"cluster": "demo"`) {
		t.Fatalf("before the rotation, n3 received %s", tail(said, 300))
	}
	ops := s.ops.Load()
	rotateKeys(t, c, n1, api.RotateKeys{})
	waitKeys(t, c, n1, "the key rotation is complete", done)
	for _, n := range c.Nodes {
		c.Wait(n.Name+" trusts only the new CA", 30*time.Second, func() (bool, string) {
			f := certificates(t, n)
			return len(f.CAs()) == 1 && !f.CA.Equal(stolen.CA), fmt.Sprint(len(f.CAs()))
		})
	}
	for port, said := range map[string]string{"raft": dialBare(t, &stolen.Cert, n1),
		"api": getAPI(t, &stolen.Cert, "1", n1)} {
		if !strings.Contains(said, "not signed by the CA") {
			t.Errorf("%s: a client with the old keys received %q", port, said)
		}
	}
	login("under the new key")
	allOnline(c, n1)
	if err := s.failure(); err != nil || s.ops.Load() == ops {
		t.Fatalf("the initiator noticed the new keys: %v", err)
	}

	//  2. Advance the clocks by four years.
	before := certificates(t, n1).Leaf().NotAfter
	wall(4*365*24*time.Hour, c.Nodes...)
	for _, n := range c.Nodes {
		c.Wait("the certificate of "+n.Name+" is renewed", 30*time.Second, func() (bool, string) {
			ends := certificates(t, n).Leaf().NotAfter
			return ends.After(before.AddDate(3, 0, 0)), ends.String()
		})
	}

	//  3. Advance them by two more years. With the old certificates, no node could restart now.
	wall(6*365*24*time.Hour, c.Nodes...)
	for _, n := range c.Nodes {
		ops = s.ops.Load()
		n.Replace()
		n.Start()
		allOnline(c, n1)
		c.Wait("the host writes on", 30*time.Second, func() (bool, string) {
			return s.ops.Load() > ops+10, fmt.Sprint(s.failure())
		})
	}
	login("six years later")
	if err := s.failure(); err != nil || s.dials.Load() != 1 {
		t.Errorf("the initiator noticed: %v, %d connections", err, s.dials.Load())
	}
	t.Logf("PROOF new keys, six years and three restarts of control under %d operations on one connection",
		s.ops.Load())
}

// TestKeyRotationWaitsForOfflineNode checks that a key rotation waits for a node that is down, even if the leader dies
// meanwhile, and continues automatically when the node returns. Alternatively, an operator can
// exclude the node.
func TestKeyRotationWaitsForOfflineNode(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestKeyRotationUnderIO
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	away := func() {
		t.Helper()
		c.Wait("n3 is lost", 60*time.Second, func() (bool, string) {
			s, err := n1.Status()
			return err == nil && (s.Nodes[2].State == api.NodeLost || s.Nodes[2].State == api.NodeFenced),
				cluster.JSON(s.Nodes)
		})
	}
	n3.Stop()
	away()
	waits := func(k api.KeyChange) bool {
		return k.Phase == "spread" && len(k.Waiting) == 1 && k.Waiting[0].Node == "n3" && k.Waiting[0].Away
	}
	rotateKeys(t, c, n1, api.RotateKeys{})
	waitKeys(t, c, n1, "it waits for n3", waits)
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.Token, error) {
		return api.Post[api.Token](ctx, n1.API(), api.PathTokens, api.TokenCreate{})
	}); api.AsError(err).Code != api.CodeConflict {
		t.Errorf("a token that the rotation would invalidate: %v", err)
	}
	lead := c.Leader()
	lead.KillControl()
	lead.Start()
	waitKeys(t, c, n1, "it still waits for n3", waits)
	n3.Start()
	waitKeys(t, c, n1, "it is done", done)
	allOnline(c, n1)

	// The next rotation excludes n3.
	n3.Kill()
	away()
	rotateKeys(t, c, n1, api.RotateKeys{Without: []string{"n3"}})
	waitKeys(t, c, n1, "it is done without n3", done)
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.KeyChange, error) {
		return api.Post[api.KeyChange](ctx, n1.API(), api.PathKeys, api.RotateKeys{Without: []string{"n2"}})
	}); api.AsError(err).Code != api.CodeRefused {
		t.Errorf("a node that is there was left out: %v", err)
	}
	n3.Start()
	if said := getAPI(t, &certificates(t, n3).Cert, "9", n1); !strings.Contains(said, "not signed by the CA") {
		t.Errorf("n3 was excluded and received %q", said)
	}
	for _, n := range []*cluster.Node{n1, n3} {
		c.Wait("status of "+n.Name+" suggests a fix for n3", 60*time.Second, func() (bool, string) {
			s, err := n.Status()
			text := cluster.JSON(s.Problems)
			return err == nil && cluster.Problem(s, api.ProblemNodeKeysOutdated, "n3") != nil &&
				strings.Contains(text, "clusteradm leave --force"), text
		})
	}
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.Done, error) {
		return api.Post[api.Done](ctx, n3.API(), api.PathLeave, api.Leave{Force: true})
	}); err != nil {
		t.Fatalf("n3 forgets its cluster: %v", err)
	}
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.Done, error) {
		return api.Post[api.Done](ctx, n1.API(), api.PathFenceAck,
			api.FenceAck{Node: "n3", Confirm: "n3", Operator: "test", Reason: "left out"})
	}); err != nil {
		t.Fatalf("the fence of n3: %v", err)
	}
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.Done, error) {
		return api.Delete(ctx, n1.API(), api.PathNodes+"/n3")
	}); err != nil {
		t.Fatalf("n3 is removed: %v", err)
	}
	c.Wait("n3 is no longer in a cluster", 30*time.Second, func() (bool, string) {
		s, err := n3.Status()
		return err == nil && s.Health == api.HealthUninit, string(s.Health)
	})
	n3.Join(n1)
	allOnline(c, n1)
}

// TestCertificatesExpireWhileOffline checks that machines whose certificates expired while they were off
// rejoin automatically, both with the CA's key (n2) and without it (the witness). One of them
// starts with a clock that is decades ahead.
func TestCertificatesExpireWhileOffline(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 2)
	w := c.Add("w1")
	w.WriteConfig("[roles]\nwitness = true\nstorage = false\nhost = false")
	wall := adjustableClocks(t, c.Nodes...)
	c.Up()
	n1, n2 := c.Nodes[0], c.Nodes[1]
	if _, err := os.Stat(filepath.Join(w.Dir, "data", "pki", pki.CAKeyFile)); !os.IsNotExist(err) {
		t.Errorf("the witness has the authority's key: %v", err)
	}
	for _, off := range []*cluster.Node{n2, w} {
		allOnline(c, n1)
		was := certificates(t, off).Leaf().NotAfter
		off.Stop()
		years := time.Until(was) + 24*time.Hour
		wall(years, n1, n2, w)
		if off == n2 {
			wall(40*365*24*time.Hour, off)
		}
		off.Start()
		if off == n2 {
			c.Wait("a wrong clock does not hold", 30*time.Second, func() (bool, string) {
				return certificates(t, off).Leaf().NotAfter.After(was), ""
			})
			wall(years, off)
		}
		allOnline(c, n1)
		allOnline(c, off)
		if ends := certificates(t, off).Leaf().NotAfter; !ends.After(was.AddDate(3, 0, 0)) {
			t.Errorf("%s is back with a certificate that expires %v", off.Name, ends)
		}
	}

	// After a rotation, the witness gets a certificate of the new CA from the signing nodes, but
	// not the CA's key.
	rotateKeys(t, c, n1, api.RotateKeys{})
	waitKeys(t, c, n1, "the key rotation is complete", done)
	allOnline(c, n1)
	for _, n := range c.Nodes {
		c.Wait(n.Name+" trusts only the new CA", 30*time.Second, func() (bool, string) {
			f := certificates(t, n)
			return len(f.CAs()) == 1 && f.CA.Equal(certificates(t, n1).CA), fmt.Sprint(len(f.CAs()))
		})
		_, err := os.Stat(filepath.Join(n.Dir, "data", "pki", pki.CAKeyFile))
		if has := err == nil; has != (n != w) {
			t.Errorf("%s has the authority's key: %v, %v", n.Name, has, err)
		}
	}
}
