package disks

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// disk attach --print gives a disk to the host's kernel, so it does not help disk serve.
func TestAdviceForServingAProtectedVolume(t *testing.T) {
	inEachFormat(t, func(t *testing.T, l *lab) {
		l.exportAsLUN("db")
		e := l.refused(web1, api.DiskAttach{Volume: "db", Process: "a1"}, api.CodeRefused, api.ReasonAttached)
		if strings.Contains(e.Next, "--print") || !strings.Contains(e.Next, "disk serve iscsi://") {
			t.Errorf("the advice is %q", e.Next)
		}
	})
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
