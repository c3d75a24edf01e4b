package disks

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestOnlyAnOperatorGetsTheScript(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	g := l.attach(root, api.DiskAttach{Volume: "db", Host: "web1"})
	if g.Secret == "" || !strings.Contains(g.Script, g.Secret) || !strings.Contains(g.Script, g.Target) {
		t.Errorf("the script does not log in to %s with the secret:\n%s", g.Target, g.Script)
	}
	if g := l.attach(web1, api.DiskAttach{Volume: "db"}); g.Script != "" {
		t.Errorf("the host got a script:\n%s", g.Script)
	}
	if g := l.attach(k8s, api.DiskAttach{Volume: "k8s.a", Host: "k8s.1"}); g.Script != "" {
		t.Errorf("the tenant got a script:\n%s", g.Script)
	}
}
