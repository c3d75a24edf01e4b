package resource

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// The agent refuses every unit for which is-enabled prints "enabled". For a script in /etc/init.d,
// systemctl show prints "generated" whether the script starts at boot or not.
func TestAnEditIsRefusedForEveryUnitThatTheAgentCannotStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := &Machine{OCF: dir, Path: dir}
	const systemctl = `#!/bin/sh
case "$*" in
*sysv.service*) load=loaded file=generated enabled=enabled ;;
*runtime.service*) load=loaded file=enabled-runtime enabled=enabled-runtime ;;
*broken.service*) load=bad-setting file=disabled enabled=disabled ;;
esac
case $1 in
is-enabled) echo $enabled ;;
show) echo LoadState=$load; echo UnitFileState=$file ;;
esac`
	file := agent{"blockhouse", "systemd"}.file(m)
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), writeScript(file, nil),
		writeScript(dir+"/systemctl", []byte(systemctl))); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"sysv", "runtime", "broken"} {
		if m.Startable(t.Context(), unit(name), unit(name)) == nil {
			t.Errorf("%s.service is accepted", name)
		}
	}
}
