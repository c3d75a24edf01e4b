package resource

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func unit(name string) *service.Spec { return spec(of("ocf:blockhouse:systemd", "u", "unit", name)) }

func TestAnEditIsRefusedForAUnitThatCannotStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := &Machine{OCF: dir, Path: dir}
	const systemctl = `#!/bin/sh
case "$*" in
show*ngnix.service) echo LoadState=not-found ;;
show*) echo LoadState=loaded ;;
*boot.service) echo enabled ;;
*) echo disabled ;;
esac`
	file := agent{"blockhouse", "systemd"}.file(m)
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), writeScript(file, nil),
		writeScript(dir+"/systemctl", []byte(systemctl))); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"good": "<nil>", "boot.service": "starts at boot",
		"ngnix": "unit ngnix.service not found"} {
		if err := m.Startable(t.Context(), unit(name), unit(name)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAnEditIsRefusedForAnOptionThatMariaDBRejects(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "mariadbd")
	for option, want := range map[[2]string]string{
		{"max-connections", "200"}:        "<nil>",
		{"max-connections", "lots"}:       "max_connections",
		{"innodb-bufer-pool-size", "64M"}: "unknown variable 'innodb-bufer-pool-size=64M'",
		{"skip-nothing", ""}:              "unknown option",
	} {
		dir := t.TempDir()
		s := spec(of("mariadb", "sql", "datadir", dir+"/mysql", option[0], option[1]))
		if err := new(Machine).Startable(t.Context(), s, s); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v: %v", option, err)
		}
		if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
			t.Errorf("%v: the question has created %v: %v", option, files, err)
		}
	}
}

func TestTwoServicesDoNotShareAUnitOnOneNode(t *testing.T) {
	t.Parallel()
	m, here := new(Machine), []*service.Spec{unit("nginx.service")}
	if f := m.Taken(unit("nginx"), here); f == nil || !strings.Contains(f.Why, "service db already runs the unit nginx.service") {
		t.Errorf("the same unit: %+v", f)
	}
	if f := m.Taken(unit("smbd"), here); f != nil {
		t.Errorf("another unit: %+v", f)
	}
}
