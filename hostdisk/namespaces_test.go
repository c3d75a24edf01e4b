package hostdisk

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestOtherNamespacesKeepAFilesystemBusy(t *testing.T) {
	t.Parallel()
	const (
		shared = "20 1 253:0 / /srv/shared rw - gfs2 /dev/dm-0 rw\n"
		slave  = "30 29 8:1 / / rw shared:7 master:1 - ext4 /dev/sda1 rw\n"
		copied = "31 30 253:0 / /srv/shared rw - gfs2 /dev/dm-0 rw\n"
	)
	type files = map[string]string
	for name, c := range map[string]struct {
		files files
		want  string
	}{
		"no copy":   {files{"7/mountinfo": slave}, ""},
		"peer":      {files{"7/mountinfo": "30 29 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n" + copied}, ""},
		"idle copy": {files{"7/mountinfo": slave + copied, "7/fdinfo/3": "pos:\t0\nmnt_id:\t30\nino:\t31\n"}, ""},
		"slave of a slave": {files{"8/mountinfo": slave,
			"7/mountinfo": "40 39 8:1 /srv /data rw master:7 - ext4 /dev/sda1 rw\n41 40 253:0 / /data/shared rw - gfs2 /dev/dm-0 rw\n"}, ""},
		"private copy": {files{"7/mountinfo": "30 29 8:1 / / rw - ext4 /dev/sda1 rw\n" + copied}, "mount namespace of app (pid 7)"},
		"private original": {files{"self/mountinfo": "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n" + shared, "7/mountinfo": slave + copied},
			"mount namespace"},
		"bind mount": {files{"7/mountinfo": slave + "32 30 253:0 /db /data rw - gfs2 /dev/dm-0 rw\n"}, "mounted on /data"},
		"submount":   {files{"7/mountinfo": slave + copied + "32 31 0:9 / /srv/shared/t rw - tmpfs none rw\n"}, "mount namespace"},
		"open file":  {files{"7/mountinfo": slave + copied, "7/fdinfo/3": "pos:\t0\nmnt_id:\t31\n"}, "in use by app (pid 7)"},
		"mapping":    {files{"7/mountinfo": slave + copied, "7/maps": "7f00-7f01 r--p 0 fd:00 12 /srv/shared/f\n"}, "in use"},
	} {
		dir := t.TempDir()
		for _, pid := range []string{"self", "7", "8"} {
			if err := errors.Join(os.MkdirAll(filepath.Join(dir, pid, "ns"), 0o700), os.Mkdir(filepath.Join(dir, pid, "fdinfo"), 0o700),
				os.Symlink("mnt:"+pid, filepath.Join(dir, pid, "ns/mnt"))); err != nil {
				t.Fatal(err)
			}
		}
		for _, set := range []files{{"self/mountinfo": "1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n" + shared, "7/comm": "app\n"}, c.files} {
			for path, text := range set {
				if err := os.WriteFile(filepath.Join(dir, path), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}
		err := procfs(dir).checkOtherNamespaces("253:0", "/srv/shared")
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
		if got := procfs(dir).mountedInOtherNamespace("253:0"); got != (name != "no copy") {
			t.Errorf("%s: mounted in another namespace: %v", name, got)
		}
	}
}
