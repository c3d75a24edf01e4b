package recovery

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// n3 loses power during writes, and the other replica then moves from n1 to n2. After the forced quorum,
// the replica on n3 waits for the one on n1, which no longer exists.
func TestMovedReplicaIsPromotedOverAWaitingOne(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.replicatedVolume("", "n1", "n3")
	image := filepath.Join(n1.Dir, "data/volumes", w.volume(n1, "v").UUID+".img")
	w.loseN3()
	w.must(n1, "volume replica add v n2")
	w.awaitInSync("n2")
	w.must(n1, "volume handover v --to n2")
	w.must(n1, "volume replica remove v n1 --yes")
	w.eventually("the old replica is erased", func() error {
		if _, err := os.Stat(image); err == nil {
			return errors.New("it is still there")
		}
		return nil
	})
	w.writeExtent(0, "only on n2")
	w.forceOnN3()
	w.eventually("the replica on n3 waits", func() error {
		v, err := api.Get[api.Volume](t.Context(), n3.API(), api.PathVolumes+"/v")
		if !slices.ContainsFunc(v.Members, func(r api.Replica) bool { return r.Node == "n3" && r.Role == "suspended" }) {
			return errors.Join(err, errors.New(cluster.JSON(v)))
		}
		return nil
	})
	w.awaitSuggestion(n3, "volume recover v --from n2")
	w.must(n3, "volume recover v --from n2 --confirm v")
	w.expectSector("v", "only on n2")
	if err := w.replicasDiffer(); err != nil {
		t.Error(err)
	}
}
