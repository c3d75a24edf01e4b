package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// newDiskHost creates or replaces the token of a host, and returns a client that uses it at n.
func newDiskHost(t *testing.T, n *cluster.Node, name string) *api.Client {
	t.Helper()
	csr, key, err := pki.NewCSR(name)
	if err != nil {
		t.Fatal(err)
	}
	token, err := api.Post[api.HostToken](t.Context(), n.API(), api.PathHosts, api.HostCreate{Name: name, CSR: string(csr)})
	if err != nil {
		t.Fatal(err)
	}
	files, err := pki.NewFiles([]byte(token.Cert), key, []byte(token.CAs))
	if err != nil {
		t.Fatal(err)
	}
	c := api.DialTLS(token.Addresses[0], files.ClientTLS(time.Now, pki.Want{Role: pki.Node}))
	t.Cleanup(c.Close)
	return c
}

func mustAttachDisk(t *testing.T, c *api.Client, q api.DiskAttach) api.DiskGrant {
	t.Helper()
	g, err := api.Post[api.DiskGrant](t.Context(), c, api.PathDisks, q)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func loginToDisk(ctx context.Context, g *api.DiskGrant) (*initiator.Session, error) {
	return initiator.Login(ctx, g.Portals[0].Address, g.Target, initiator.Config{InitiatorName: g.Initiator,
		CHAP: &iscsi.CHAPCredentials{User: g.User, Secret: []byte(g.Secret)}})
}

// openDisk returns a session in which the disk is ready.
func openDisk(t *testing.T, c *cluster.Cluster, g *api.DiskGrant) (s *initiator.Session) {
	t.Helper()
	c.Wait(g.Host+" reads "+g.Volume, time.Minute, func() (bool, string) {
		var err error
		if s == nil {
			if s, err = loginToDisk(t.Context(), g); err != nil {
				return false, err.Error()
			}
		}
		read := scsi.Read(0, 1)
		r, err := s.Exec(t.Context(), 1, read.Bytes(), scsi.DirIn, nil, make([]byte, 512))
		return err == nil && r.Status == scsi.StatusGood, fmt.Sprint(err, r.Err())
	})
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func writeToDisk(ctx context.Context, s *initiator.Session) error {
	write := scsi.Write(0, 8, true)
	r, err := s.Exec(ctx, 1, write.Bytes(), scsi.DirOut, make([]byte, 4096), nil)
	if err != nil {
		return err
	}
	return r.Err()
}

// TestDiskAccess checks what a real target lets a host with a token do.
func TestDiskAccess(t *testing.T) {
	t.Parallel()
	c, ctx := cluster.New(t, 1, cluster.Profile("fast")).Up(), t.Context()
	n := c.Nodes[0]
	web1, web2 := newDiskHost(t, n, "web1"), newDiskHost(t, n, "web2")

	c.CreateLUN(api.LUNCreate{Target: n.OpenTarget(ctx, "payroll"), Volume: "payroll", Size: 1 << 20, LUN: 1})
	_, err := api.Post[api.DiskGrant](ctx, web1, api.PathDisks, api.DiskAttach{Volume: "payroll", Shared: true})
	if err == nil || api.AsError(err).Reason != api.ReasonAttached {
		t.Errorf("a token attaches the LUN of another target: %v", err)
	}

	admOn(t, n, "volume", "create", "db", "--size", "1M")
	old := mustAttachDisk(t, web1, api.DiskAttach{Volume: "db", Shared: true})
	readOnly := mustAttachDisk(t, web2, api.DiskAttach{Volume: "db", Shared: true, ReadOnly: true})
	writer, reader := openDisk(t, c, &old), openDisk(t, c, &readOnly)
	if err := writeToDisk(ctx, writer); err != nil {
		t.Error(err)
	}
	if err := writeToDisk(ctx, reader); !isDataProtect(err) {
		t.Errorf("a write to a read-only disk: %v", err)
	}

	renewed := mustAttachDisk(t, newDiskHost(t, n, "web1"), api.DiskAttach{Volume: "db", Held: true})
	if err := writeToDisk(ctx, openDisk(t, c, &renewed)); err != nil {
		t.Error(err)
	}
	if err := writeToDisk(ctx, writer); err == nil {
		t.Error("a session of the replaced token still writes")
	}
	if s, err := loginToDisk(ctx, &old); err == nil {
		t.Error("the secret of the replaced token still logs in", s.Close())
	}
	if err := writeToDisk(ctx, reader); !isDataProtect(err) {
		t.Errorf("the session of the other host has changed: %v", err)
	}
}

func isDataProtect(err error) bool {
	sense, ok := errors.AsType[*scsi.Sense](err)
	return ok && sense.Key == scsi.DataProtect
}

// TestDiskServeExitsWhenSecretIsReplaced checks that disk serve exits with an error, instead of waiting
// indefinitely, when a new token replaces its secret.
func TestDiskServeExitsWhenSecretIsReplaced(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1, cluster.Profile("fast")).Up()
	n := c.Nodes[0]
	token, socket := filepath.Join(n.Dir, "token"), filepath.Join(n.Dir, "nbd")
	admOn(t, n, "volume", "create", "db", "--size", "1M")
	admOn(t, n, "host", "token", "create", "web1", token)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	ended := make(chan string, 1)
	go func() {
		out, err := n.Command(ctx, "clusteradm disk serve db --token "+token+" --nbd "+socket)
		ended <- fmt.Sprint(out, err)
	}()
	c.Wait("the disk is served", time.Minute, func() (bool, string) {
		_, err := os.Stat(socket)
		return err == nil, fmt.Sprint(err)
	})
	mustAttachDisk(t, newDiskHost(t, n, "web1"), api.DiskAttach{Volume: "db", Held: true})
	if out := <-ended; !strings.Contains(out, "the targets reject the disk's CHAP secret") {
		t.Errorf("disk serve printed:\n%s", out)
	}
}

// A detach from a shared disk does not succeed while a write of that host hangs in the backing store.
func TestSharedDetachWaitsForAHungWrite(t *testing.T) {
	t.Parallel()
	testproc.NeedFUSE(t)
	c, ctx := cluster.New(t, 1, cluster.Profile("fast")), t.Context()
	n := c.Nodes[0]
	below, mount := filepath.Join(n.Dir, "platter"), filepath.Join(n.Dir, "bad")
	testproc.SmallFS(t, below, "16m")
	if err := os.WriteFile(filepath.Join(below, "img"), make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	store := testproc.FailingFS(t, mount, below)
	c.Up()
	admOn(t, n, "volume", "create", "db", "--store", "file:"+filepath.Join(mount, "img"))
	mustAttachDisk(t, n.API(), api.DiskAttach{Volume: "db", Shared: true, Host: "stays"})
	g := mustAttachDisk(t, n.API(), api.DiskAttach{Volume: "db", Shared: true, Host: "leaves"})
	s := openDisk(t, c, &g)

	resume := store.Hang()
	defer resume()
	go func() { _ = writeToDisk(ctx, s) }() // the detach closes the session
	c.Wait("the write hangs", time.Minute, func() (bool, string) {
		status, err := n.Status()
		return cluster.Problem(status, api.ProblemVolumeHung, "db") != nil, fmt.Sprint(cluster.JSON(status.Problems), err)
	})
	detach := func(timeout string) string {
		out, _ := n.Command(ctx, "clusteradm disk detach db --host leaves --yes --timeout "+timeout)
		return out
	}
	if out := detach("5s"); !strings.Contains(out, "has not confirmed") {
		t.Errorf("while the write hangs: %s", out)
	}
	resume()
	if out := detach("1m"); !strings.Contains(out, "leaves has not attached the disk") {
		t.Errorf("after the write has finished: %s", out)
	}
}
