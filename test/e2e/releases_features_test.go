package e2e

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// storedFeatures describes the archive that storeFeatures writes.
type storedFeatures struct {
	stored
	// Contents maps each volume and each VOLUME@SNAPSHOT to the SHA-256 of what the test wrote.
	Contents map[string]string `json:"contents"`
	Backups  []storedBackup    `json:"backups"`
	// LUNs has the LUN of each volume that a host can read.
	LUNs map[string]int `json:"luns"`
	// Settings has the stored fields of the document that each command printed.
	Settings map[string]map[string]any `json:"settings"`
	// Samples has some items of the lists that change while the cluster runs.
	Samples map[string][]map[string]any `json:"samples"`
	// Grown is the UUID of the volume with segmented checksums.
	Grown string `json:"grown"`
	// Writes maps the start of a step in the history of volume db to its bytes per second.
	Writes    map[int64]float64     `json:"writes"`
	Failovers []api.HistoryFailover `json:"failovers"`
	TOTP      string                `json:"totp"`
	// SetAside is present from cluster format 4 on.
	SetAside *storedSetAside `json:"set_aside,omitempty"`
}

// storedBackup is a backup with the SHA-256 of the volume at that time.
type storedBackup struct {
	Repository string `json:"repository"`
	ID         string `json:"id"`
	Data       string `json:"data"`
}

// now returns the time at which the tests open the cluster. The finest history covers an hour.
func (s storedFeatures) now() time.Time { return s.Made.Add(10 * time.Minute) }

// The grown volume has data in its first checksum segment and in its second, which starts at 121 GiB.
const (
	grownSize          = 122 << 30
	grownData, grownAt = 64 << 10, 121<<30 + 512<<20
	// The test damages the block at grownDamaged, which follows the data at grownAt.
	grownDamaged = grownAt + grownData
)

// TestReleasedFeatures starts the current binaries on a cluster in which a release has used the
// features of its cluster format. It reads all data back, once from the Raft log and once after a
// restore from the release's saved cluster. From format 4 on, it also recovers the site from a repository.
func TestReleasedFeatures(t *testing.T) {
	eachArchiveOfFormat3(t, "features", storeFeatures, func(t *testing.T, name string) {
		var want storedFeatures
		readJSON(t, name+".json", &want)
		cluster.Bin(t)
		c := releaseNodes(t, want.stored)
		n1 := c.Nodes[0]
		configureFeatureNodes(c, want.stored)
		serveExternal(t, want.stored, storedFile(c, "s3"))
		setClocks := adjustableClocks(t, c.Nodes...)
		stop := func() {
			for _, n := range c.Nodes {
				n.Stop()
			}
		}
		reset := func() {
			for _, dir := range []string{"n1/data", "n2/data", "n3/data", "files"} {
				if err := os.RemoveAll(filepath.Join(c.Dir, dir)); err != nil {
					t.Fatal(err)
				}
			}
			unpackSparse(t, name+".tar.gz", c.Dir)
			setClocks(time.Until(want.now()).Round(time.Second), c.Nodes...)
		}
		contents := func() {
			for volume, sum := range want.Contents {
				if lun, mapped := want.LUNs[volume]; mapped {
					checkLUNContents(t, c, want.Target, lun, sum)
				} else {
					checkContents(t, c, volume, sum)
				}
			}
		}
		intact := func(restored bool) {
			allOnline(c, n1)
			checkLists(t, n1, want.Lists)
			contents()
			checkSettings(t, c, want)
			checkAccess(t, c, want)
			admOn(t, n1, "notify", "test", "chat")
			checkBackups(t, c, want, restored)
			if want.Format >= 4 {
				checkFormat4(t, c, want)
			}
		}

		reset()
		damageGrownVolume(t, c, want)
		c.Start()
		intact(false)
		checkHistory(t, c, want)
		for _, command := range []string{"volume wait unfinished", "volume scrub sums --wait", "volume scrub secret --wait",
			"volume verify db --wait", "schedule run snapshots --wait", "schedule run offsite --wait"} {
			admOn(t, n1, strings.Fields(command)...)
		}
		upgradeToNewest(t, n1)
		contents()
		checkGrownVolume(t, c, want)
		rotateKeys(t, c, n1, api.RotateKeys{}) // a rotation decrypts every stored secret
		waitKeys(t, c, n1, "the rotation is done", done)
		stop()

		t.Log("restoring the saved cluster")
		reset()
		for _, n := range c.Nodes {
			if err := os.RemoveAll(filepath.Join(n.Dir, "data", "raft")); err != nil {
				t.Fatal(err)
			}
		}
		n1.Start()
		admOn(t, n1, "init", "--restore", storedFile(c, "cluster.bh"), "--passphrase-file", storedFile(c, "passphrase"),
			"--yes-i-reset-them", "n2,n3")
		c.Nodes[1].Start()
		c.Nodes[2].Start()
		intact(true)

		if want.Format >= 4 {
			t.Log("recovering the site")
			stop()
			reset()
			checkSiteRecovery(t, c, want)
		}
	})
}

// eachArchiveOfFormat3 calls open for the archive VERSION-kind of each release from cluster format 3
// on. With -keep-release, it first calls store. Both get the archive's path without an extension.
func eachArchiveOfFormat3(t *testing.T, kind string, store func(*testing.T, release.Release, string),
	open func(*testing.T, string)) {
	testproc.Tier(t, testproc.Integration)
	t.Parallel()
	name := func(r release.Release) string { return filepath.Join(releases, r.Version+"-"+kind) }
	if *keepRelease != "" && !t.Run("store", func(t *testing.T) {
		r := release.Find(t, *keepRelease)
		refuseToReplace(t, name(r)+".tar.gz")
		store(t, r, name(r))
	}) {
		return
	}
	release.EachSince(t, 3, func(t *testing.T, r release.Release) { open(t, name(r)) })
}

// configureFeatureNodes makes n2 protect its volume keys with a key command. From cluster format 4 on,
// it also gives each node a second network.
func configureFeatureNodes(c *cluster.Cluster, s stored) {
	if s.Format >= 4 {
		for i, n := range c.Nodes {
			n.Alt = fmt.Sprint(s.Network, ".", 101+i)
			n.WriteConfig("")
		}
	}
	c.Node("n2").WriteConfig(fmt.Sprintf("[storage]\nkey_command = %q", "echo "+strings.Repeat("5a", 32)))
}

// clockOf returns the time on a node, which adjustableClocks may have changed.
func clockOf(t *testing.T, n *cluster.Node) time.Time {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(n.Dir, "wall"))
	if os.IsNotExist(err) {
		return time.Now()
	}
	if err != nil {
		t.Fatal(err)
	}
	offset, err := time.ParseDuration(string(text))
	if err != nil {
		t.Fatal(err)
	}
	return time.Now().Add(offset)
}

// exportVolume passes a volume or a VOLUME@SNAPSHOT to the writer that open returns. It repeats the
// export with a new writer until the volume is served.
func exportVolume(t *testing.T, c *cluster.Cluster, volume string, open func() io.Writer) {
	t.Helper()
	c.Wait(volume+" is exported", 90*time.Second, func() (bool, string) {
		var stderr bytes.Buffer
		cmd := exec.CommandContext(t.Context(), filepath.Join(cluster.Bin(t), "clusteradm"),
			"--socket", filepath.Join(c.Nodes[0].Run, "clusterd.sock"), "volume", "export", volume, "-")
		cmd.Stdout, cmd.Stderr = open(), &stderr
		err := cmd.Run()
		return err == nil, fmt.Sprint(err, &stderr)
	})
}

func checkContents(t *testing.T, c *cluster.Cluster, volume, want string) {
	t.Helper()
	sum := sha256.New()
	exportVolume(t, c, volume, func() io.Writer { sum.Reset(); return sum })
	if got := fmt.Sprintf("%x", sum.Sum(nil)); got != want {
		t.Errorf("%s has the SHA-256 %s, want %s", volume, got, want)
	}
}

func checkLUNContents(t *testing.T, c *cluster.Cluster, target string, lun int, want string) {
	t.Helper()
	c.Wait(fmt.Sprint("LUN ", lun, " is read"), 90*time.Second, func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		d := openRelease(ctx, t, c, target, lun)
		defer d.Close()
		sum, piece := sha256.New(), make([]byte, 1<<20)
		for off := int64(0); off < d.Info().Size; off += int64(len(piece)) {
			if err := d.ReadAt(ctx, piece, off); err != nil {
				return false, err.Error()
			}
			sum.Write(piece)
		}
		if got := fmt.Sprintf("%x", sum.Sum(nil)); got != want {
			t.Errorf("LUN %d has the SHA-256 %s, want %s", lun, got, want)
		}
		return true, ""
	})
}

func checkSettings(t *testing.T, c *cluster.Cluster, want storedFeatures) {
	t.Helper()
	for command, fields := range want.Settings {
		if got := showDocument(t, c.Nodes[0], command); !containsJSON(got, fields) {
			t.Errorf("%s prints\n%s\nand it printed\n%s", command, cluster.JSON(got), cluster.JSON(fields))
		}
	}
	for command, items := range want.Samples {
		c.Wait(command+" prints "+cluster.JSON(items), time.Minute, func() (bool, string) {
			got := listItems(t, c.Nodes[0], strings.Fields(command)...)
			return !slices.ContainsFunc(items, func(item map[string]any) bool {
				return !slices.ContainsFunc(got, func(g map[string]any) bool { return containsJSON(g, item) })
			}), cluster.JSON(got)
		})
	}
}

func showDocument(t *testing.T, n *cluster.Node, command string) (document map[string]any) {
	t.Helper()
	if err := json.Unmarshal(admOn(t, n, strings.Fields(command+" -o json")...), &document); err != nil {
		t.Fatalf("%s: %v", command, err)
	}
	return document
}

// checkBackups restores each backup with the keys that the cluster has stored, and checks that the
// next backup still extends the release's chain. From cluster format 4 on, a restored cluster must
// begin a new chain instead.
func checkBackups(t *testing.T, c *cluster.Cluster, want storedFeatures, restored bool) {
	t.Helper()
	n1 := c.Nodes[0]
	for _, name := range []string{"plain", "sealed"} { // the directories have moved
		admOn(t, n1, "backup", "repository", "add", name, storedFile(c, name), "--replace")
	}
	for i, b := range want.Backups {
		volume := fmt.Sprint("restored", i)
		admOn(t, n1, "backup", "restore", b.Repository, b.ID, volume, "--replicas", "1")
		checkContents(t, c, volume, b.Data)
	}
	admOn(t, n1, "backup", "create", "s3", "sums")
	next := newestBackup(t, n1, "s3")
	if restored && want.Format >= 4 {
		if next.Parent != "" {
			t.Errorf("the next backup is not full: %s", cluster.JSON(next))
		}
	} else if !slices.ContainsFunc(want.Backups, func(b storedBackup) bool { return b.ID == next.Parent }) {
		t.Errorf("the next backup does not extend the chain: %s", cluster.JSON(next))
	}
	admOn(t, n1, "backup", "restore", "s3", next.ID, "next", "--replicas", "1")
	checkContents(t, c, "next", want.Contents["sums"])
}

func newestBackup(t *testing.T, n *cluster.Node, repository string) api.Backup {
	t.Helper()
	var l api.List[api.Backup]
	if err := json.Unmarshal(admOn(t, n, "backup", "list", repository, "-o", "json"), &l); err != nil || len(l.Items) == 0 {
		t.Fatalf("the backups in %s are %v, %v", repository, l.Items, err)
	}
	return slices.MaxFunc(l.Items, func(a, b api.Backup) int { return a.Time.Compare(b.Time) })
}

// readHistory returns the steps in which volume db was written, and its failovers.
func readHistory(t *testing.T, n *cluster.Node) (map[int64]float64, []api.HistoryFailover) {
	t.Helper()
	h, err := retryIfUnknown(t, func(ctx context.Context) (api.History, error) {
		return api.Get[api.History](ctx, n.API(), api.PathHistory+"?volume=db")
	})
	if err != nil {
		t.Fatal(err)
	}
	writes := map[int64]float64{}
	for i, rate := range h.Series.WriteBytes {
		if rate != nil && *rate > 0 {
			writes[h.Series.Time[i]] = *rate
		}
	}
	return writes, h.Failovers
}

func checkHistory(t *testing.T, c *cluster.Cluster, want storedFeatures) {
	t.Helper()
	writes, failovers := readHistory(t, c.Nodes[0])
	for step, rate := range want.Writes {
		if writes[step] != rate {
			t.Errorf("the history has %v bytes per second at %d, and it had %v", writes[step], step, rate)
		}
	}
	for _, f := range want.Failovers {
		if !slices.ContainsFunc(failovers, func(g api.HistoryFailover) bool { return cluster.JSON(g) == cluster.JSON(f) }) {
			t.Errorf("the history has lost the failover %s", cluster.JSON(f))
		}
	}
}

// damageGrownVolume changes a byte in the only replica of the grown volume. Only the checksum that
// the release has stored can reveal that.
func damageGrownVolume(t *testing.T, c *cluster.Cluster, want storedFeatures) {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(c.Nodes[0].Dir, "data", "volumes", want.Grown+".img"), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte{0xff}, grownDamaged); err != nil {
		t.Fatal(err)
	}
}

func checkGrownVolume(t *testing.T, c *cluster.Cluster, want storedFeatures) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	d := openRelease(ctx, t, c, want.Target, want.LUNs["grown"])
	defer d.Close()
	if d.Info().Size != grownSize {
		t.Errorf("the grown volume has %d bytes, want %d", d.Info().Size, int64(grownSize))
	}
	got := make([]byte, grownData)
	for _, off := range []int64{0, grownAt} {
		if err := d.ReadAt(ctx, got, off); err != nil || !bytes.Equal(got, labeledBlocks("grown", off, grownData)) {
			t.Errorf("the grown volume has %.40q at %d: %v", got, off, err)
		}
	}
	if err := d.ReadAt(ctx, got[:4096], grownDamaged); err == nil || ctx.Err() != nil {
		t.Errorf("the read of a damaged block in the second checksum segment returns %v", err)
	}
}

// labeledBlocks returns size bytes in which each block of 4 KiB names the label and its offset.
func labeledBlocks(label string, off, size int64) (data []byte) {
	for end := off + size; off < end; off += 4096 {
		data = fmt.Appendf(data, "%-4096s", fmt.Sprint(label, " ", off))
	}
	return data
}
