package disks

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// disk attach --print gives a disk to the host's kernel, so it does not help disk serve.
func TestAdviceForServingAProtectedVolume(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.exportAsLUN("db")
	e := l.refused(web1, api.DiskAttach{Volume: "db", Process: "a1"}, api.CodeRefused, api.ReasonAttached)
	if strings.Contains(e.Next, "--print") || !strings.Contains(e.Next, "disk serve iscsi://") {
		t.Errorf("the advice is %q", e.Next)
	}
}

func TestAdviceForTheOldSecretOfAServedDisk(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.attach(web1, api.DiskAttach{Volume: "db", Process: "a1"})
	l.must(storage.HostSet{Name: "web1", Key: keyOf("new")})
	got := l.part.Problems(l.picture(t.Context()))
	if len(got) != 1 || got[0].Code != api.ProblemDiskServedSecretOutdated ||
		got[0].Command != "clusteradm disk serve db --token FILE --nbd SOCKET" {
		t.Errorf("%+v", got)
	}
}

func TestAdviceForTheOldSecretOfATenantsDisk(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.attach(k8s, api.DiskAttach{Volume: "k8s.a", Host: "k8s.1"})
	l.must(storage.HostSet{Name: "k8s.1", Key: keyOf("new"), Tenant: "k8s"})
	if n := l.advice(api.ProblemDiskTenantSecretOutdated, "k8s.a"); n != 1 {
		t.Errorf("%+v", l.part.Problems(l.picture(t.Context())))
	}
}

// Status names the host whose only session is with the replica that is being replaced.
func TestHostBlocksReplacement(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.attach(web1, api.DiskAttach{Volume: "db"})
	view := l.picture(t.Context())
	v := *view.Storage.Volumes[idOf("db")]
	v.Config.ISR, v.Replacing = []string{"n1", "n2"}, map[string]string{"n1": "n2"}
	view.Storage = &storage.State{Volumes: map[string]*storage.Volume{v.Config.UUID: &v}, Targets: view.Storage.Targets}
	loggedIn := lease.Seen{Left: 1,
		Renewal: lease.Renewal{Sessions: []api.Session{{Target: v.Disk.Target, Initiator: v.Disk.Hosts[0].Initiator}}}}

	view.Leases = map[string]lease.Seen{"n1": loggedIn, "n2": {Left: 1}}
	if got := blockedReplacements(view); len(got) != 1 || got[0].Code != api.ProblemDiskBlocksReplacement ||
		got[0].Kind != "disk" || got[0].Name != "db" || !strings.Contains(got[0].What, "web1") {
		t.Errorf("with a session on the old node only: %+v", got)
	}
	view.Leases["n2"] = loggedIn
	if got := blockedReplacements(view); len(got) != 0 {
		t.Errorf("with sessions on both nodes: %+v", got)
	}
}
