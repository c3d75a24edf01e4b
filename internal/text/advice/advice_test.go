package advice

import (
	"os/exec"
	"reflect"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

func TestCommandsArePrinted(t *testing.T) {
	for _, c := range [][2]string{
		{Run("volume resize %s --size %d", "db", 512), "clusteradm volume resize db --size 512"},
		{Run("acl remove TARGET %s", "iqn.2024-05.a:x;marker"), "clusteradm acl remove TARGET 'iqn.2024-05.a:x;marker'"},
		{Run("join %s@%s", "t", "[fd00::1]:7420"), "clusteradm join t@[fd00::1]:7420"},
		{Run("host token create %s %s.token", "a b", "a b"), "clusteradm host token create 'a b' 'a b.token'"},
		{Run("%s --help", "volume replica add"), "clusteradm volume replica add --help"},
		{Run("node chap on %s", []string{"n1", "n 2"}), "clusteradm node chap on n1 'n 2'"},
		{Run("cluster rotate-keys --without %s", Each{"n1", "n2"}), "clusteradm cluster rotate-keys --without n1 --without n2"},
		{Run("volume delete --now %s", "--force"), "clusteradm volume delete --now -- --force"},
		{Run("disk detach %s --host %s --force", "-v", "h"), "clusteradm disk detach --host h --force -- -v"},
		{Run("disk detach %s --host %s", "v", "--force"), "clusteradm disk detach v --host=--force"},
		{Run("config import %s", "-"), "clusteradm config import -"},
		{Shell("fuser -vm %s", "-k"), "fuser -vm ./-k"},
		{Shell("lvchange -an %s/%s", "vg", "it's"), `lvchange -an 'vg/it'\''s'`},
		{Quote("a\x00b"), "'a?b'"},
	} {
		if c[0] != c[1] {
			t.Errorf("got %s, want %s", c[0], c[1])
		}
	}
}

func TestParse(t *testing.T) {
	for text, want := range map[string]Action{
		"clusteradm status":                            {Name: "status"},
		"run clusteradm volume show add; then wait":    {Name: "volume show", Args: []string{"add"}},
		"clusteradm volume replica add db, on a node":  {Name: "volume replica add", Args: []string{"db"}},
		"clusteradm node standby --off n1":             {"node standby", []string{"n1"}, map[string]string{"off": "true"}, nil, false},
		"clusteradm volume verify DB --from NODE":      {"volume verify", []string{"DB"}, map[string]string{"from": "NODE"}, []string{"NODE"}, true},
		"clusteradm volume show prod-NODE-1":           {Name: "volume show", Args: []string{"prod-NODE-1"}},
		"clusteradm volume show red.NEW":               {Name: "volume show", Args: []string{"red.NEW"}},
		"clusteradm node address n1 HOST:PORT":         {"node address", []string{"n1", "HOST:PORT"}, nil, []string{"HOST:PORT"}, false},
		"clusteradm disk detach db first":              {},
		"clusteradm acl remove t iqn.2024-05.a:x;rm":   {}, // from an older node
		"clusteradm acl remove t $(rm)":                {},
		"clusteradm volume show 'db":                   {},
		"clusteradm volume show db.":                   {},
		"clusteradm service edit s --set a --set b":    {},
		"x; run clusteradm volume delete db":           {},
		"clusteradmin status":                          {},
		"clusteradm init " + strings.Repeat("x", 5000): {},
	} {
		if got, ok := Parse(text); !reflect.DeepEqual(got, want) || ok != (want.Name != "") {
			t.Errorf("Parse(%.80q) = %+v, %t, want %+v", text, got, ok, want)
		}
	}
}

// FuzzQuote checks that a shell and unquote both read a quoted word as the original text.
func FuzzQuote(f *testing.F) {
	for _, text := range []string{"", "db", "/tmp/a-b_c", "a b", "it's", "''", "$x", "`x`", "~", "#", "*", "[a]", "!", `\`, "a,",
		"a.", "größe", "\n", "a\n\n", "a\nb", "-\t%s\\n'\"", "\x1b[2J", "\u202e", "\xff", "\x011"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		text = strings.ReplaceAll(text, "\x00", "")
		quoted := Quote(text)
		if printable.Line(quoted) != quoted {
			t.Errorf("Quote(%q) = %q, which is not printable", text, quoted)
		}
		if got, rest, ok := unquote(quoted + ", x"); got != text || rest != ", x" || !ok {
			t.Errorf("unquote(%s) = %q, %q, %t, want %q", quoted, got, rest, ok, text)
		}
		out, err := exec.CommandContext(t.Context(), "sh", "-c", "printf '<%s>' "+quoted).Output()
		if err != nil || string(out) != "<"+text+">" {
			t.Errorf("the shell reads %s as %q, want %q: %v", quoted, out, text, err)
		}
	})
}
