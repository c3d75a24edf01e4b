package lockspaces

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A shutdown is ended early only when no other unit is still stopping.
func TestStuckShutdown(t *testing.T) {
	t.Parallel()
	proc := t.TempDir()
	for file, text := range map[string]string{
		"10/task/11/wchan": "gfs2_glock_wait", "10/task/11/cgroup": "0::/system.slice/app.service\n",
		"12/task/12/stack": "[<0>] dlm_unlock+0x4", "12/task/12/cgroup": "0::/system.slice/srv.mount\n",
		"20/task/20/wchan": "do_fsync", "20/task/20/cgroup": "0::/system.slice/db.service\n",
	} {
		path := filepath.Join(proc, file)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const poweroff = " 1 poweroff.target start waiting\n 2 clusterd.service stop waiting\n"
	for jobs, want := range map[string]string{
		poweroff + "3 srv.mount stop running\n":                                                        "poweroff.target",
		poweroff + "3 srv.mount stop waiting\n4 app.service stop running\n5 db.service stop waiting\n": "poweroff.target 4",
		poweroff + "3 srv.mount stop running\n4 db.service stop running\n":                             "",
		poweroff + "3 srv.mount stop running\n4 home.mount stop running\n":                             "",
		poweroff + "3 srv.mount stop running\n4 p.service stop running\n":                              "",
		"1 reboot.target start waiting\n3 clusterd-lvm.service stop running":                           "reboot.target",
		"3 srv.mount stop running\n":                                                                   "",
		"":                                                                                             "",
	} {
		target, giveUp := stuckShutdown(jobs, blockedUnits(proc))
		if got := strings.Join(append([]string{target}, giveUp...), " "); got != want {
			t.Errorf("with the jobs\n%s\nthe target and the jobs to give up are %q, want %q", jobs, got, want)
		}
	}
}

func TestAnUnmountOfGFS2IsRecognizedAfterItHasLeftTheMountTable(t *testing.T) {
	t.Parallel()
	dirs := gfs2Directories{}
	dirs.update(`20 1 0:30 / /srv/a\040b rw - autofs systemd-1 rw
21 20 253:0 / /srv/a\040b rw - gfs2 /dev/dm-0 rw
22 1 253:1 / /srv/reused rw - gfs2 /dev/dm-1 rw
23 1 8:1 / /srv/local rw - ext4 /dev/sda1 rw
25 1 253:2 / /srv/stacked rw - gfs2 /dev/dm-2 rw
26 25 8:3 / /srv/stacked rw - ext4 /dev/sda3 rw
27 1 253:3 / /srv/auto rw - gfs2 /dev/dm-3 rw
`)
	dirs.update(`20 1 0:30 / /srv/a\040b rw - autofs systemd-1 rw
24 1 8:2 / /srv/reused rw - xfs /dev/sda2 rw
25 1 253:2 / /srv/stacked rw - gfs2 /dev/dm-2 rw
`)
	const shown = "Where=/srv/a b\nType=\nId=detached.mount\n\nWhere=/srv/reused\nType=\nId=reused.mount\n\n" +
		"Where=/srv/local\nType=\nId=local.mount\n\nWhere=/srv/fstab\nType=gfs2\nId=fstab.mount\n\n" +
		"Where=/srv/stacked\nType=gfs2\nId=stacked.mount\n\nWhere=/srv/auto\nType=auto\nId=auto.mount\n"
	if got, want := dirs.units(shown), []string{"detached.mount", "fstab.mount", "auto.mount"}; !slices.Equal(got, want) {
		t.Errorf("the units of GFS2 are %q, want %q", got, want)
	}
}
