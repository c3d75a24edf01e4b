package recovery

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// exec runs one command on volume v as a host, and returns its status.
func (w *world) exec(host string, cdb scsi.CDB, data []byte) (status scsi.Status) {
	w.t.Helper()
	w.eventually("host "+host+" gets a status", func() error {
		// The timeout is long, because a registration that is sent twice conflicts with itself.
		ctx, cancel := context.WithTimeout(w.t.Context(), patience/2)
		defer cancel()
		s, err := initiator.Login(ctx, w.Nodes[0].IP+":3260", w.iqn, initiator.Config{InitiatorName: "iqn.2026-01.test:" + host})
		if err != nil {
			return err
		}
		defer s.Close()
		for range 4 { // unit attentions come first
			res, err := s.Exec(ctx, lunOf["v"], cdb.Bytes(), scsi.DirOut, data, nil)
			if status = res.Status; err != nil || status == scsi.StatusGood || status == scsi.StatusReservationConflict {
				return err
			}
		}
		return errors.New("the volume is not ready")
	})
	return status
}

func (w *world) writes(host string) bool {
	w.t.Helper()
	return w.exec(host, scsi.Write(1, 1, true), make([]byte, 512)) == scsi.StatusGood
}

func (w *world) reserveOut(host string, action int, o scsi.PROut) {
	w.t.Helper()
	list := o.Bytes(action)
	cdb, err := scsi.PersistentReserveOut(action, scsi.PRWriteExclusiveRegOnly, uint32(len(list)))
	if err != nil {
		w.t.Fatal(err)
	}
	if status := w.exec(host, cdb, list); status != scsi.StatusGood {
		w.t.Fatalf("service action %d of host %s: %v", action, host, status)
	}
}

// restoreAfterAPreempt fences host a after the save, as fence_scsi does.
func restoreAfterAPreempt(w *world) error {
	const keyA, keyB = 0xa, 0xb
	w.addLUN("n1")
	w.reserveOut("a", scsi.SARegister, scsi.PROut{NewKey: keyA})
	w.reserveOut("b", scsi.SARegister, scsi.PROut{NewKey: keyB})
	w.reserveOut("b", scsi.SAReserve, scsi.PROut{Key: keyB})
	w.save()
	w.reserveOut("b", scsi.SAPreempt, scsi.PROut{Key: keyB, NewKey: keyA})

	said := w.restoreAlone("--reservations revoke")
	if w.writes("a") {
		return errors.New("the fenced host writes again without having registered")
	}
	if !strings.Contains(said, "registrations on v are revoked") || w.writes("b") {
		w.t.Errorf("the restore does not warn, or host b writes without having registered:\n%s", said)
	}
	w.reserveOut("b", scsi.SARegister, scsi.PROut{NewKey: keyB})
	if !w.writes("b") || w.writes("a") {
		w.t.Error("after host b has registered again, it is not the only host that writes")
	}

	w.restoreAlone("--reservations keep")
	if !w.writes("a") || !w.writes("b") {
		w.t.Error("the registrations were not kept")
	}
	return nil
}

// A restore lists the disks that it reassigns to hosts, and detaches them on request.
func TestRestoreAndDisksOfHosts(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 1})
	n := w.Nodes[0]
	w.must(n, "volume create db --size 4M")
	host := hostClient(t, n, "web1")
	w.eventually("the host gets the disk", func() error {
		_, err := api.Post[api.DiskGrant](t.Context(), host, api.PathDisks, api.DiskAttach{Volume: "db"})
		return err
	})
	w.save()
	if said := w.restoreAlone(""); !strings.Contains(said, "db (web1)") || !strings.Contains(w.must(n, "disk list"), "web1") {
		t.Errorf("the restore does not name the disk, or does not keep it:\n%s", said)
	}
	if w.restoreAlone("--detach-disks"); strings.Contains(w.must(n, "disk list"), "web1") {
		t.Error("the host still has the disk")
	}
}

// A node that lost only its Raft log keeps the keys of a later rotation. Revoked certificates
// therefore stay revoked, and the secrets in the saved file can still be decrypted.
func TestRestoreKeepsRotatedKeys(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 1})
	n := w.Nodes[0]
	w.iqn = n.OpenTarget(t.Context(), "disks")
	w.must(n, "account create alice --secret-file %s", w.write("secret", "a-long-secret\n", 0o600))
	w.must(n, "cluster certificate alice %s/alice", w.dir)
	remote := func() error {
		_, err := w.run(n, "--addr %s:7420 --certs %s/alice node list", n.IP, w.dir)
		return err
	}
	w.eventually("the certificate works", remote)
	w.save()
	if _, err := w.run(n, "cluster save %s/passphrase --passphrase-file %s/./passphrase", w.dir, w.dir); err == nil {
		t.Fatal("the save has overwritten its passphrase")
	}
	w.must(n, "cluster rotate-keys --yes")
	if said := w.restoreAlone(""); !strings.Contains(said, "This node keeps its new keys") || remote() == nil {
		t.Errorf("the revoked certificate works again, or the restore does not mention the keys:\n%s", said)
	}
	w.must(n, "cluster rotate-keys --yes") // a rotation decrypts every secret
}

// hostClient creates a host token and returns a client that uses it.
func hostClient(t *testing.T, n *cluster.Node, name string) *api.Client {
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
	c := api.DialTLS(n.IP+":7420", files.ClientTLS(time.Now, pki.Want{Role: pki.Node}))
	t.Cleanup(c.Close)
	return c
}
