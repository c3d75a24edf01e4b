package nasconf

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// sample returns a configuration in which text replaces the value of one field.
func sample(field, text string) *Config {
	v := map[string]string{"share": "office", "user": "alice", "group": "staff", "comment": "text",
		"network": "192.0.2.0/24", "access": "rw", "guest": "ro"}
	v[field] = text
	return &Config{Catalog: Catalog{
		Groups: map[string]Group{v["group"]: {v["group"], 3000}},
		Users:  map[string]User{v["user"]: {Name: v["user"], UID: 1001, Groups: []string{v["group"]}}},
		Shares: map[string]Share{v["share"]: {Name: v["share"], SMB: true, Comment: v["comment"], Guest: v["guest"],
			NFS: []Export{{Network: v["network"], Access: v["access"]}}, Allow: []Grant{{v["user"], "ro"}, {"@" + v["group"], "rw"}}}},
	}}
}

var (
	goodComments = []string{"a b", "it's", "[global]", "Büro 東京 офис", "a;b #c", ";a", "path = /", "a:0:0", "a,b", "*(rw)", "../a", "$(a)"}
	badComments  = []string{"a\nguest ok = yes", "a\n", "a\rb", "a\x00", "a\tb", `a\`, "%U", `"a"`, " a", "a  b", "\xff",
		strings.Repeat("a", 257)}
)

func TestSpecialCharactersAreRefused(t *testing.T) {
	if err := sample("", "").Validate(); err != nil {
		t.Fatal(err)
	}
	for _, field := range []string{"share", "user", "group", "network", "access", "guest", "comment"} {
		for i, text := range append(goodComments, badComments...) {
			if err, valid := sample(field, text).Validate(), field == "comment" && i < len(goodComments); (err == nil) != valid {
				t.Errorf("%s %q: %v", field, text, err)
			}
		}
	}
}

func TestAmbiguousValuesAreRefused(t *testing.T) {
	for _, c := range [][2]string{{"share", "Global"}, {"share", "homes"}, {"share", ".snapshots"}, {"share", ""}, {"user", "root"},
		{"user", "staff"}, {"group", "users"}, {"network", "192.0.2.7/24"}, {"network", "*"}, {"access", ""}} {
		if sample(c[0], c[1]).Validate() == nil {
			t.Errorf("%s %q is accepted", c[0], c[1])
		}
	}
	for name, change := range map[string]func(*Config){
		"a name in another case": func(c *Config) { c.Shares["Office"] = Share{Name: "Office", SMB: true} },
		"no protocol":            func(c *Config) { c.Shares["b"] = Share{Name: "b"} },
		"a negative quota":       func(c *Config) { c.Shares["b"] = Share{Name: "b", SMB: true, Quota: -1} },
		"a used ID":              func(c *Config) { c.Users["bob"] = User{Name: "bob", UID: 1001} },
		"the ID of root":         func(c *Config) { c.Users["bob"] = User{Name: "bob"} },
		"a missing user":         func(c *Config) { c.Users = nil },
	} {
		c := sample("", "")
		if change(c); c.Validate() == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

// Samba's own parser must find each accepted comment unchanged, and no other difference.
func TestSambaReadsCommentsAsText(t *testing.T) {
	testproc.Need(t, "testparm")
	parse := func(comment string) string {
		file := filepath.Join(t.TempDir(), "smb.conf")
		if err := os.WriteFile(file, []byte(sample("comment", comment).SambaConf("NAS")), 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command("testparm", "--suppress-prompt", "--skip-logic-checks", file).Output()
		if err != nil || !strings.Contains(string(out), "comment = "+comment+"\n") {
			t.Fatalf("comment %q: %v\n%s", comment, err, out)
		}
		return strings.Replace(string(out), "comment = "+comment, "", 1)
	}
	want := parse("text")
	for _, comment := range goodComments {
		if got := parse(comment); got != want {
			t.Errorf("comment %q changes the configuration:\n%s", comment, got)
		}
	}
}

// The fsid is part of every file handle, so it must be the same in all releases.
func TestExportsAreStable(t *testing.T) {
	const want = "/office 192.0.2.0/24(rw,sync,no_subtree_check,fsid=01e990f236dfb454dd0a11a1c7c2878a)\n"
	if got := sample("", "").Exports("uuid.7", nil); !strings.HasPrefix(got, want) {
		t.Errorf("exports:\n%s", got)
	}
}

func TestNTHash(t *testing.T) {
	if got := NTHash("Password"); got != "A4F49C406510BDCAB6824EE7C30FD852" {
		t.Errorf("the hash is %s", got)
	}
}
