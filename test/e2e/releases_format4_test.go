package e2e

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// storedSetAside is a set-aside replica as its release listed it, with the SHA-256 of its data.
type storedSetAside struct {
	Listed api.LostVolume `json:"listed"`
	Data   string         `json:"data"`
}

// storeFormat4 adds the kinds of data that cluster format 4 introduced.
func (w *featureWriter) storeFormat4() {
	for _, v := range [][2]string{
		{"thick", "--node n1,n2 --reserve --integrity --wwid 360014050a1b2c3d4e5f4a6b8c7d9e0f1 --serial 0a1b2c3d"},
		{"pair", "--node n1,n2 --shared"},
		{"renewed", "--node n1,n2 --min-in-sync 2"},
		{"split", "--node n2,n1"},
	} {
		w.addLUN(v[0], "--size 4M --replicas 2 "+v[1])
		w.model[v[0]] = make([]byte, 4<<20)
		w.write(v[0], "a", 0, 16)
	}
	w.snapshot("thick,pair", "both")
	w.write("thick", "b", 8, 16)
	w.write("pair", "b", 8, 16)
	w.admWhenIdle("snapshot rollback thick both --together --yes")
	w.noteRollback("thick", "both")
	w.noteRollback("pair", "both")
	w.restoreInPlace("renewed")
	w.setReplicaAside("split")

	const tenant = "--certs FILES/k8s.token "
	w.adm("snapshot hold thick both",
		tenant+"volume create k8s.claim --size 4M --replicas 3",
		tenant+"snapshot create k8s.claim kept",
		tenant+"volume delete k8s.claim --yes",
		"volume limit k8s.data --iops 500",
		"target create spare", "volume create retired --size 4M --replicas 1 --node n1",
		"lun create retired --target spare --lun 1", "lun delete retired --yes",
		"cluster defaults --replicas 2",
		"notify add webhook slack --url-file FILES/url --format slack --min-severity faulted --delay 1h",
		"volume create mariadb --size 4M --replicas 1 --node n1",
		"service add mariadb --no-start --no-probe --volume mariadb --fs /srv/db --mariadb --series 11.8",
		"schedule edit snapshots --keep-hourly 48 --keep-yearly 2",
		"schedule add scrub sundays --when 0_3_1-7_*_*/7 --volume sums",
		// Each run of a schedule also saves the cluster in the encrypted repository.
		"schedule add backup site --when every_36500d --repository sealed --volume thick --volume pair --together --keep-weekly 4",
		"schedule run site --wait")
}

// restoreInPlace backs a volume up, writes to it, and replaces it with the backup.
func (w *featureWriter) restoreInPlace(volume string) {
	n1 := w.c.Nodes[0]
	w.adm("backup create plain " + volume)
	backedUp, original := slices.Clone(w.model[volume]), w.volume(volume).UUID
	w.write(volume, "b", 8, 16)
	w.admWhenIdle("backup restore plain " + newestBackup(w.t, n1, "plain").ID + " " + volume + " --in-place --yes")
	w.model[w.volume(original).Name], w.model[volume] = w.model[volume], backedUp
}

// setReplicaAside changes a block in the file of the secondary on n1, and chooses the replica on n2.
func (w *featureWriter) setReplicaAside(volume string) {
	t, n1 := w.t, w.c.Nodes[0]
	w.snapshot(volume, "early")
	w.write(volume, "b", 8, 16) // the snapshot now has its own version of the block that changes
	diverged, block := slices.Clone(w.model[volume]), labeledBlocks("diverged", 8<<10, 4096)
	copy(diverged[8<<10:], block)
	f, err := os.OpenFile(filepath.Join(n1.Dir, "data", "volumes", w.volume(volume).UUID+".img"), os.O_WRONLY|os.O_SYNC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(block, 8<<10); err != nil {
		t.Fatal(err)
	}
	w.adm("volume verify " + volume)
	testwait.Until(t, "status reports the difference", time.Minute, func() bool {
		return bytes.Contains(w.adm("problem list -o json"), []byte(api.ProblemVolumeReplicasDiffer))
	})
	w.admWhenIdle("volume verify " + volume + " --from n2 --yes")
	w.SetAside = &storedSetAside{Listed: awaitSetAside(t, n1), Data: fmt.Sprintf("%x", sha256.Sum256(diverged))}
	testwait.Until(t, "n1 has a new replica", time.Minute, func() bool { return len(w.volume(volume).ISR) == 2 })
}

// awaitSetAside returns the only set-aside replica, without its disk usage, which an archive does not keep.
func awaitSetAside(t *testing.T, n *cluster.Node) api.LostVolume {
	t.Helper()
	var l api.List[api.LostVolume]
	testwait.Until(t, "one set-aside replica is listed", time.Minute, func() (bool, string) {
		err := json.Unmarshal(admOn(t, n, "volume", "adopt", "-o", "json"), &l)
		return err == nil && len(l.Items) == 1 && l.Items[0].SetAside != nil, fmt.Sprint(err, cluster.JSON(l))
	})
	l.Items[0].SetAside.Used = 0
	return l.Items[0]
}

// checkFormat4 checks the data of storeFormat4 that no list shows.
func checkFormat4(t *testing.T, c *cluster.Cluster, want storedFeatures) {
	t.Helper()
	n1 := c.Nodes[0]
	if got := awaitSetAside(t, n1); cluster.JSON(got) != cluster.JSON(want.SetAside.Listed) {
		t.Errorf("the set-aside replica is\n%s\nand it was\n%s", cluster.JSON(got), cluster.JSON(want.SetAside.Listed))
	}
	admOn(t, n1, "volume", "adopt", want.SetAside.Listed.UUID, "--as", "aside")
	checkContents(t, c, "aside", want.SetAside.Data)
	checkContents(t, c, "aside@early", want.Contents["split@early"])

	if lun := showDocument(t, n1, "lun create aside --target spare")["lun"]; lun == nil || lun == 1.0 {
		t.Errorf("a new LUN gets the number %v, although a deleted LUN had the number 1", lun)
	}
	admOn(t, n1, "volume", "undelete", "k8s.claim")
	admOn(t, n1, "snapshot", "show", "k8s.claim", "kept")
}

// checkSiteRecovery makes the stopped node n1 a new cluster, and recovers the site there from the
// release's encrypted repository and its passphrase.
func checkSiteRecovery(t *testing.T, c *cluster.Cluster, want storedFeatures) {
	t.Helper()
	n1 := c.Nodes[0]
	if err := os.RemoveAll(filepath.Join(n1.Dir, "data")); err != nil {
		t.Fatal(err)
	}
	n1.Start()
	n1.Init()
	c.Leader()
	admOn(t, n1, "site", "recover", storedFile(c, "sealed"), "--passphrase-file", storedFile(c, "passphrase"), "--yes")
	backedUp := strings.Fields("thick pair secret keyed")
	for _, volume := range backedUp {
		checkContents(t, c, volume, want.Contents[volume])
	}
	checkLists(t, n1, map[string][]map[string]any{
		"lun list": slices.DeleteFunc(slices.Clone(want.Lists["lun list"]), func(lun map[string]any) bool {
			return !slices.Contains(backedUp, fmt.Sprint(lun["volume"]))
		}),
		"account list": {{"name": releaseUser}},
	})
}
