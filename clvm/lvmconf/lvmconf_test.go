package lvmconf

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func directory(t *testing.T, files map[string]string) string {
	dir := t.TempDir()
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(strings.ReplaceAll(content, "DIR", dir)),
			0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestLoadMergesAsLVM2(t *testing.T) {
	t.Parallel()
	dir := directory(t, map[string]string{
		"lvm.conf": `config/profile_dir = "DIR" tags { hosttags = 1 other { host_list = ["n2"] } } global { umask = 077 units = k }
			devices { filter = [ "r|b|" "r|c|" ] issue_discards = "yes" } activation { volume_list = [ vg0 ] }`,
		"lvmlocal.conf":  `devices { filter = "a|a|" }`,
		"lvm_n1.conf":    "global/test = 1",
		"lvm_other.conf": "global/metadata_read_only = 1",
		"wide.profile":   "global/units = m",
		"bad.profile":    "global/test = 0",
	})
	conf, err := Load(Source{Dir: dir, Hostname: "n1", Profile: "wide"})
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(conf.Strings("devices/filter"), []string{"a|a|", "r|b|", "r|c|"}) ||
		conf.Int("global/umask", 0) != 0o77 ||
		conf.Str("global/units", "") != "m" || !conf.Bool("global/test", false) ||
		conf.Bool("global/metadata_read_only", false) ||
		!conf.Bool("devices/issue_discards", false) || Check(conf, Changes|Reports) != nil {
		t.Errorf("wrong configuration: %v", conf)
	}
	if _, err := Load(Source{Dir: dir, Profile: "bad"}); err == nil ||
		!strings.Contains(err.Error(), "cannot set global/test") {
		t.Errorf("a profile that changes more than output: %v", err)
	}
}

// The expected ID is the output of systemd-id128 machine-id
// --app-specific=f64406832c2140e8ac5422d1089aae03.
func TestAppMachineID(t *testing.T) {
	t.Parallel()
	dir := directory(t, map[string]string{"machine-id": "0123456789abcdef0123456789abcdef\n",
		"lvm.conf": `global { etc = "DIR" system_id_source = "appmachineid" }`})
	conf, err := Load(Source{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	if id, err := SystemIDSource(conf, "n1"); err != nil || id != "e04dc1622fd546c992a77a2d2421761f" {
		t.Errorf("got %q, %v", id, err)
	}
}
