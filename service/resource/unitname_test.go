package resource

import (
	"os"
	"strings"
	"testing"
)

// Debian has units such as php8.2-fpm. systemctl appends .service to that name, and systemd reads
// drop-in files only below the full name.
func TestAUnitWithADotInItsNameIsGuarded(t *testing.T) {
	t.Parallel()
	b, err := os.ReadFile("../../packaging/ocf/systemd")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	const tools = `mkdir bin
printf '#!/bin/sh\n' >bin/systemd-run
cat >bin/systemctl <<'END'
#!/bin/sh
case "$*" in is-enabled*) echo disabled ;; show*Id*) echo php8.2-fpm.service ;; esac
END
chmod +x bin/*`
	agent := strings.NewReplacer("/run/systemd/system", dir+"/units", "sleep infinity", ":").Replace(string(b))
	for _, script := range []string{tools, "OCF_RESKEY_unit=php8.2-fpm\nset -- start\n" + agent} {
		if out, err := shell(t, dir, script); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	if _, err := os.Stat(dir + "/units/php8.2-fpm.service.d/50-blockhouse.conf"); err != nil {
		t.Errorf("systemd may restart the unit after the lease has expired: %v", err)
	}
	if got := unitOf(ordered(unit("php8.2-fpm").Resources, "")[0]); got != "php8.2-fpm.service" {
		t.Errorf("the full name of the unit is %q", got)
	}
}
