package lab

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// TestFilesystemErrors runs on three machines that are voters, storage nodes and hosts at once. Neither
// a damaged inode nor a full backing store may cost the quorum, or a write to another volume.
func TestFilesystemErrors(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newCluster(t, 3)
	s.nodes[0].MustRun(`clusteradm fs create other --size 128M --mount /srv/other --replicas 3
clusteradm fs create shared --size 128M --mount /srv/shared
echo x >/srv/shared/bad; echo kept >/srv/shared/good`)
	shared, err := query[api.ManagedFilesystem](s.nodes[0], "fs show shared")
	if err != nil {
		t.Fatal(err)
	}
	s.onEach("umount /srv/shared")
	s.nodes[0].MustRun("clusteradm fs edit " + shared.Device + ` /bad di_height=66
for n in n1 n2 n3; do clusteradm fs host add shared $n; done`)
	writer := s.nodes[2].Start(`for i in $(seq 1000000); do
	dd if=/dev/urandom of=/srv/other/file bs=64k count=1 seek=$((i % 900)) conv=notrunc,fsync status=none; echo $i; sleep 0.5
done`)
	writes := func() {
		t.Helper()
		before := len(writer.Output())
		testwait.Until(s.lab.t, "the writer makes progress", machineWait, func() bool {
			select {
			case <-writer.Done():
				t.Fatalf("the writer has failed: %s", tail(writer.Output()))
			default:
			}
			return strings.Count(writer.Output()[before:], "\n") > 3
		})
	}
	writes()

	for _, g := range s.nodes {
		g.Start("ls -l /srv/shared")
		time.Sleep(10 * time.Second)
	}
	if err := s.nodes[0].Err(); !errors.Is(err, ErrKernelDied) {
		t.Fatalf("the first host did not crash: %v", err)
	}
	writes()
	check := s.awaitOutOfService(s.nodes[1], "shared")
	s.powerOn(s.nodes[0])
	s.nodes[1].MustRun(eventually + "checked() { " + check + " || test $? = 1; }; eventually checked")
	s.onEach(eventually + "eventually grep kept /srv/shared/good; ls -l /srv/shared")
	s.awaitHealth()
	t.Log("a damaged inode crashed one host, and the check brought the filesystem back on all three")

	s.onEach("cat /dev/zero >/var/lib/blockhouse/other-data || true; test $(df --output=avail /var/lib/blockhouse | tail -1) -lt 1024")
	s.onEach("dd if=/dev/urandom of=/srv/shared/$(hostname) bs=1M count=10 conv=fsync")
	writes()
	s.nodes[0].MustRun("for i in $(seq 50); do clusteradm node label n1 round=$i; done")
	writes()
	s.onEach("rm /var/lib/blockhouse/other-data")
	s.awaitHealth()
	t.Log("the quorum and the writer outlasted full backing stores")
}

// awaitOutOfService waits until a quorate status reports that a filesystem is out of service and no
// longer mounted, and returns the command that checks it.
func (s *site) awaitOutOfService(g *Guest, name string) (command string) {
	s.t.Helper()
	await(s, g, "status", func(st api.Status) string {
		i := slices.IndexFunc(st.Problems, func(p api.Problem) bool {
			return p.Code == api.ProblemFilesystemOutOfService && p.Name == name && !strings.HasPrefix(p.Action, "wait")
		})
		if i < 0 || !st.Quorum.Quorate {
			return fmt.Sprintf("%+v", st.Problems)
		}
		command = st.Problems[i].Command
		return ""
	})
	return command
}
