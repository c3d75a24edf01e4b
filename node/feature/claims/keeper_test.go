package claims

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// pvmove first mirrors a logical volume to the new disk, and then drops the old one.
func TestAClaimFollowsItsDisks(t *testing.T) {
	t.Parallel()
	claim := lockspace.Claim{Kind: lockspace.SharedMount, Device: "253:0",
		Disk: lockspace.Disk{UUID: "u", WWIDs: []string{"naa.1"}, Part: "/LVM-x"}}
	for name, c := range map[string]struct {
		disks   []string
		current bool
	}{
		"unchanged":       {[]string{"naa.1"}, true},
		"during a move":   {[]string{"naa.1", "naa.2"}, false},
		"after a move":    {[]string{"naa.2"}, false},
		"an unknown disk": {[]string{"unreadable"}, true},
	} {
		root := t.TempDir()
		files := map[string]string{"sys/fs/gfs2/demo:fs/id": "253:0", "sys/fs/gfs2/demo:fs/uuid": "u",
			"sys/dev/block/253:0/dm/uuid": "LVM-x"}
		for _, wwid := range c.disks {
			files["sys/dev/block/253:0/slaves/"+wwid+"/wwid"] = wwid
		}
		writeFiles(t, root, files)
		mounts, err := kernelstate.ListGFS2(root)
		if err != nil || len(mounts) != 1 {
			t.Fatal(mounts, err)
		}
		if got := isClaimed(&mounts[0], []lockspace.Claim{claim}); got != c.current {
			t.Errorf("%s: the claim counts as current: %v", name, got)
		}
		renewed := takeOf(new(mounts[0].Claim("id", "mount")), 1).Claim
		if !isClaimed(&mounts[0], []lockspace.Claim{renewed}) {
			t.Errorf("%s: the renewed claim %+v would be renewed again", name, renewed)
		}
	}
}

func TestTheUnmountWaitsForTheReplay(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		member, block, recovery string
		want                    time.Duration
	}{{"2", "0", "ff", 3 * time.Minute}, {"1", "1", "ff", replayTime}, {"1", "1", "0", 3*time.Minute + replayTime}, {"1", "0", "ff", 0}} {
		root := t.TempDir()
		writeFiles(t, root, map[string]string{"sys/fs/gfs2/demo:fs/id": "253:0", "sys/fs/gfs2/demo:fs/lock_module/block": c.block,
			"sys/kernel/config/dlm/cluster/spaces/fs/nodes/" + c.member + "/nodeid": c.member, "sys/kernel/dlm/fs/recover_status": c.recovery})
		var waited time.Duration
		replayed := awaitReplay(root, "253:0", []string{"2"}, func(d time.Duration) {
			waited += d
			if waited == 3*time.Minute { // the crashed host is fenced at last
				_ = os.RemoveAll(filepath.Join(root, "sys/kernel"))
			}
		})
		if waited != c.want || replayed != (c.block == "0") {
			t.Errorf("%+v: the unmount has waited for %v; replayed: %v", c, waited, replayed)
		}
	}
}

func writeFiles(t *testing.T, root string, files map[string]string) {
	t.Helper()
	for path, content := range files {
		path = filepath.Join(root, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
