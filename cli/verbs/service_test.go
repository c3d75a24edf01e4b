package verbs

import (
	"maps"
	"strings"
	"testing"
)

// A few flags determine the resources of a service. Invalid combinations are refused before any
// request is sent.
func TestResourcesOfAService(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		dir, device, volume, mkfs string
		kind                      string
		params                    map[string]string
		why                       string
	}{
		{},
		{dir: "/srv/db", volume: "db", mkfs: "ext4", kind: "fs",
			params: map[string]string{"directory": "/srv/db", "volume": "db", "mkfs": "ext4"}},
		{dir: "/srv/db", device: "/dev/sda", kind: "fs",
			params: map[string]string{"directory": "/srv/db", "device": "/dev/sda"}},
		{volume: "db", kind: "volume", params: map[string]string{"volume": "db"}},
		{dir: "/srv/db", why: "--fs needs --volume"},
		{device: "/dev/sda", why: "--device needs --fs"},
		{dir: "/srv/db", device: "/dev/sda", mkfs: "ext4", why: "--mkfs needs --volume"},
		{dir: "/srv/db", device: "/dev/sda", volume: "db", why: "cannot be used together"},
	} {
		got, err := resourcesOf(t, "--fs="+c.dir, "--device="+c.device, "--volume="+c.volume, "--mkfs="+c.mkfs)
		if c.why != "" {
			if err == nil || !strings.Contains(err.Error(), c.why) {
				t.Errorf("%+v: %v", c, err)
			}
			continue
		}
		if err != nil || len(got) != min(1, len(c.kind)) || len(got) > 0 &&
			(got[0].Type != c.kind || !maps.Equal(got[0].Params, c.params)) {
			t.Errorf("%+v: %+v %v", c, got, err)
		}
	}

	all, err := resourcesOf(t, "--volume=db", "--fs=/srv/db/", "--ip=192.0.2.50/24,192.0.2.51",
		"--mysql", "--mysql=innodb_buffer_pool_size=4G", "--mysql=--sql-mode=A,B", "--mysql=skip-log-bin")
	if err != nil {
		t.Fatal(err)
	}
	r := all[len(all)-1]
	want := map[string]string{"datadir": "/srv/db/mysql", "bind-address": "192.0.2.50,192.0.2.51",
		"innodb-buffer-pool-size": "4G", "sql-mode": "A,B", "skip-log-bin": ""}
	if r.Type != "mysql" || !maps.Equal(r.Params, want) {
		t.Errorf("%v", r.Params)
	}
	if _, err := resourcesOf(t, "--mysql"); err == nil {
		t.Error("a server without a place for its data")
	}
	if _, err := resourcesOf(t, "--mount=db=/srv/db", "--mysql==4G"); err == nil {
		t.Error("an option without a name")
	}
}
