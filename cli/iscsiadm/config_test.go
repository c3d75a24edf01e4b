package iscsiadm

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// savedVariants returns a file of NAME = VALUE lines as different editors and people save it.
func savedVariants(text string) map[string]string {
	var wide []byte
	for _, u := range utf16.Encode([]rune("\ufeff" + text)) {
		wide = binary.LittleEndian.AppendUint16(wide, u)
	}
	return map[string]string{"plain": text, "BOM": "\ufeff" + text, "UTF-16": string(wide),
		"CR": strings.ReplaceAll(text, "\n", "\r"), "CRLF": strings.ReplaceAll(text, "\n", "\r\n"),
		"no last line end": strings.TrimSpace(text), "no spaces": strings.ReplaceAll(text, " = ", "="),
		"more spaces": strings.NewReplacer(" = ", "\t=\u00a0 ", "\n",
			" \n\n  ").Replace(text), "lower case": strings.ToLower(text)}
}

func TestConfigVariants(t *testing.T) {
	t.Parallel()
	const text = "node.session.auth.authmethod = CHAP\nnode.session.auth.password = \"a # " +
		"b\"\nnode.conn[0].iscsi.HeaderDigest = CRC32C,None\nnode.session.cmds_max = 64\n"
	variants := savedVariants(text)
	variants["comments"] = strings.NewReplacer("CHAP", "CHAP # on", "64", "64#few").Replace(text)
	variants["quotes"] = strings.NewReplacer("CHAP", `"CHAP"`, "CRC32C,None", "'CRC32C, None'").Replace(text)
	for name, variant := range variants {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHost(t)
			h.write("iscsid.conf", variant)
			h.expect(nodeA+" -o new", 0)
			h.expect(nodeA+" -S", 0, strings.SplitAfter(text, "\n")...)
		})
	}
}

func TestInitiatorNameVariants(t *testing.T) {
	t.Parallel()
	variants := savedVariants("InitiatorName = iqn.2026-01.x:Host\nInitiatorAlias = web\n")
	variants["quotes and comment"] = "#InitiatorName=iqn.2026-01.x:old\nInitiatorName=\"iqn.2026-01.x:host\" # new\nInitiatorAlias=web\n"
	for variant, text := range variants {
		h := newHost(t)
		h.write("initiatorname.iscsi", text)
		var warnings strings.Builder
		name, alias, err := (&tool{IO: IO{Dir: h.dir, Err: &warnings}}).initiatorName()
		if name != hostName || alias != "web" || err != nil || warnings.Len() > 0 {
			t.Errorf("%s: name %q, alias %q, error %v, warnings %q", variant, name, alias, err, warnings.String())
		}
	}
}

// A host whose name is mistyped must not log in under another name.
func TestInvalidInitiatorName(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"InitiatorName=web1\n", "InitiatorName=\n", hostName + "\n"} {
		h := newHost(t)
		h.write("initiatorname.iscsi", text)
		h.expect("-m discovery -t st -p 127.0.0.1:1", errInvalid, "initiatorname.iscsi:1: ")
		if b, err := os.ReadFile(filepath.Join(h.dir, "initiatorname.iscsi")); err != nil || string(b) != text {
			t.Errorf("the file was replaced with %q: %v", b, err)
		}
	}
}

func TestUnusableConfigLines(t *testing.T) {
	t.Parallel()
	for line, code := range map[string]int{
		"node.session.auth.authmethod = KRB5": errInvalid, "node.session.auth.pasword_in = hidden": errInvalid,
		"node.session.auth.password hidden": errInvalid, "node.session.auth.password hidden==": errInvalid,
		"node.session.auth.chap_algs = SHA512": errInvalid, "node.conn[0].iscsi.DataDigest = Yes": errInvalid,
		"iface.net_ifacename = eth1": errInvalid, "node.startup = auto": 0, "node.session.nr_sessions = 4": 0,
		"node.session.iscsi.MaxBurstLength = 16777216": 0, "node.nonsense = 1": 0,
		"iscsid.safe_logout = Yes": 0, `node.session.auth.password = "hidden"`: 0,
	} {
		h := newHost(t)
		h.write("iscsid.conf", "# first line\n"+line+"\n")
		if out := h.expect(nodeA+" -o new", code, "iscsid.conf:2: ", strings.Fields(line)[0]); strings.Contains(out, "hidden") {
			t.Errorf("the message shows the secret: %s", out)
		}
		h.expect("-m node", map[int]int{errInvalid: errNone}[code])
	}
}

func TestFileThatIsNoConfig(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"iscsid.conf", "initiatorname.iscsi"} {
		for _, size := range []int64{4096, 1 << 36} { // A disk image begins with zeros.
			h := newHost(t)
			h.write(name, "")
			must(t, os.Truncate(filepath.Join(h.dir, name), size))
			h.expect("-m discovery -t st -p 127.0.0.1:1", errInvalid, name)
		}
	}
}

// The iscsid.conf of the installed package applies without a warning.
func TestPackagedConfig(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "iscsiadm")
	text, err := os.ReadFile(filepath.Join(hostDir, "iscsid.conf"))
	must(t, err)
	portal, _ := serveDisk(t, "")
	h := newHost(t)
	h.write("iscsid.conf", string(text)+patientConfig)
	if out := h.expect("-m discovery -t st -l -p "+portal, 0, "successful"); strings.Contains(out, "warning") {
		t.Error(out)
	}
	h.expect("-m node -o show", 0, "node.session.initial_login_retry_max = 8\n")
}
