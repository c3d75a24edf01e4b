package recovery

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestDisputeRespectsMinInSync(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	w.replicatedVolume("", "n1", "n2")
	n1, n2 := w.Nodes[0], w.Nodes[1]
	w.must(n1, "volume min-in-sync v --replicas 2")
	f, err := os.OpenFile(filepath.Join(n2.Dir, "data/volumes", w.volume(n1, "v").UUID+".img"), os.O_RDWR, 0)
	if err == nil {
		_, err = f.WriteString("rot")
		err = errors.Join(err, f.Sync(), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	w.must(n1, "volume verify v")
	w.awaitSuggestion(n1, "volume recover v --from")

	const lower = "volume min-in-sync v --replicas 1"
	if out, err := w.run(n1, "volume verify v --from n1"); err == nil || !strings.Contains(out, lower) {
		t.Fatalf("the choice was not refused because of the minimum: %v\n%s", err, out)
	}
	w.must(n1, lower)
	w.must(n1, "volume verify v --from n1")
	w.awaitSetAside("n2")
}
