package hostdisk

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// fakeISCSIAdm records its arguments. It creates a record with the secret of iscsid.conf for
// "-o new", and prints the record for "-l". The real one needs iSCSI in the kernel.
const fakeISCSIAdm = `#!/bin/sh
echo "$*" >>arguments
[ "$2" = node ] || { mkdir -p "$RECORDS/ifaces"; echo "iface.transport_name = tcp" >"$RECORDS/ifaces/$4"; exit; }
dir="$RECORDS/nodes/$4/$6"
case "$*" in
*" -o new") mkdir -p "$dir"; printf '%s\n' "node.session.auth.password = default" "# END RECORD" >"$dir/$8";;
*" -l") stat -c "mode %a" "$dir"/*; cat "$dir/$8"; [ ! -e /run/lock/iscsi/lock.write ] || echo locked;;
esac
`

// fakeMultipath prints the default of multipath-tools 0.11.
const fakeMultipath = `#!/bin/sh
[ "$1" != -t ] || echo '	flush_on_last_del "unused"'
`

func TestFlushValue(t *testing.T) {
	t.Parallel()
	for printed, want := range map[string]string{`"no"`: "no", `"yes"`: "no", "": "no", `"unused"`: "unused",
		`"always"`: "unused", "never": "unused"} {
		if got := flushValue("defaults {\n\tflush_on_last_del " + printed + "\n}\n"); got != want {
			t.Errorf("multipath -t prints %s: got %s, want %s", printed, got, want)
		}
	}
}

func TestScriptKeepsTheSecretOutOfArguments(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "unshare")
	testproc.NeedRoot(t, "to mount private directories")
	const secret = "a-secret_x"
	script := Script(&api.DiskGrant{Volume: "db", Host: "web1", Target: "iqn.2026-11.x:c.disk.db", LUN: 1, WWID: "3602",
		Initiator: "iqn.2026-11.x:host.web1", User: "disk:db@web1", Secret: secret,
		Portals: []api.DiskPortal{{Address: "127.0.0.1:3260", Group: 1}, {Address: "[::1]:3260", Group: 2}}})
	for _, records := range []string{openiscsi.Dir, openiscsi.RecordDir} {
		dir := t.TempDir()
		for name, text := range map[string]string{"attach": script, "iscsiadm": fakeISCSIAdm,
			"multipath": fakeMultipath, "multipathd": "#!/bin/sh\n", "udevadm": "#!/bin/sh\n"} {
			if err := os.WriteFile(filepath.Join(dir, name+".text"), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		// The shell installs the programs, because a file that this process has written may be busy.
		sh := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "sh", "-ec", `
for f in *.text; do install "$f" "${f%.text}"; done
for d in /etc /var/lib /run /dev; do mount -t tmpfs tmpfs $d; done
mkdir -p /dev/disk/by-path
touch /dev/disk/by-path/iqn.2026-11.x:c.disk.db-lun-1
PATH=$PWD:$PATH RECORDS=`+records+` ./attach
grep -q 'flush_on_last_del unused' `+multipathFileOf("3602")+`
! grep transport `+records+`/ifaces/blockhouse`)
		sh.Dir = dir
		record := "mode 600\n" + secretSetting + " = " + secret + "\n# END RECORD\n"
		if out, err := sh.CombinedOutput(); err != nil || string(out) != record+record+byID("3602")+"\n" {
			t.Errorf("%s: want the secret in two private records: %v\n%s", records, err, out)
		}
		if b, err := os.ReadFile(filepath.Join(dir, "arguments")); err != nil || strings.Contains(string(b), secret) {
			t.Errorf("arguments of iscsiadm: %v\n%s", err, b)
		}
	}
}
