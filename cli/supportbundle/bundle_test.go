package supportbundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/config"
)

func unpack(t *testing.T, bundle io.Reader) map[string]string {
	t.Helper()
	compressed, err := gzip.NewReader(bundle)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for archive := tar.NewReader(compressed); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		} else if err != nil {
			t.Fatal(err)
		}
		content, err := io.ReadAll(archive)
		if err != nil {
			t.Fatal(err)
		}
		files[header.Name] = string(content)
	}
}

func TestFailedSourcesAreListedAndTheRestIsKept(t *testing.T) {
	t.Parallel()
	var bundle bytes.Buffer
	missing, err := Write(t.Context(), &bundle, "b", time.Now(), 10*time.Millisecond, []Source{
		{"good", func(context.Context) ([]byte, error) { return []byte("all"), nil }},
		{"hung", func(ctx context.Context) ([]byte, error) { <-ctx.Done(); return nil, ctx.Err() }},
		{"partial", func(context.Context) ([]byte, error) { return []byte("half"), io.ErrUnexpectedEOF }},
	})
	if err != nil || !slices.Equal(missing, []string{"hung", "partial"}) {
		t.Fatalf("Write returned %q, %v", missing, err)
	}
	want := map[string]string{"b/good": "all", "b/partial": "half",
		"b/" + MissingFile: "hung: context deadline exceeded\npartial: unexpected EOF\n"}
	if got := unpack(t, &bundle); !maps.Equal(got, want) {
		t.Errorf("the bundle contains %q, want %q", got, want)
	}
}

func TestHostSourcesMaskSecrets(t *testing.T) {
	t.Parallel()
	config := filepath.Join(t.TempDir(), "clusterd.toml")
	if err := os.WriteFile(config, []byte(`# the BMC has the password canary1
name = "san1" # canary2
cluster = "lab"#canary8
mistyped = ["canary10"]
[storage]
key_command = "curl -H 'X-Vault-Token: canary11' https://192.0.2.2"
[storage.dir]
x = "canary12"
[sbd]#canary9
devices = ["iscsi://user%canary3@192.0.2.1/iqn.2001-05.com.example:a/0"]
[[qdisk.heuristic]]
program = "mysqladmin \"ping\" -pcanary4"
[[qdisk.heuristic]]
program = '''
curl -u a:canary5 # it's fine
'''
score = 2
`), 0o600); err != nil {
		t.Fatal(err)
	}
	text, err := readConfig(config)
	if err != nil || !strings.Contains(string(text), `name = "san1"`) || !strings.Contains(string(text), "score = 2") {
		t.Errorf("the configuration has lost settings: %s, %v", text, err)
	}
	output, err := command("x", "sh", "-c", "echo rw,password=canary6; echo secret=canary7 >&2; exit 3").Read(t.Context())
	if err == nil || !strings.HasPrefix(string(output), "rw,password=") {
		t.Fatalf("the command returned %q, %v", output, err)
	}
	if all := string(text) + string(output) + err.Error(); strings.Contains(all, "canary") {
		t.Errorf("a secret is not masked:\n%s", all)
	}
}

func TestClusterSourcesHaveDistinctNames(t *testing.T) {
	t.Parallel()
	names := map[string]bool{}
	for _, s := range Cluster(nil) {
		if names[s.Name] {
			t.Errorf("two routes have the file name %s", s.Name)
		}
		names[s.Name] = true
	}
	for _, name := range []string{"cluster/status.json", "cluster/events.txt", "cluster/metrics.txt"} {
		if !names[name] {
			t.Errorf("%s is not among %v", name, names)
		}
	}
}

// Every key of the configuration is either public or a command, so a new key needs a decision.
func TestPublicKeys(t *testing.T) {
	t.Parallel()
	var keys []string
	var visit func(prefix string, typ reflect.Type)
	visit = func(prefix string, typ reflect.Type) {
		if typ.Kind() == reflect.Slice {
			typ = typ.Elem()
		}
		if typ.Kind() != reflect.Struct {
			keys = append(keys, prefix[1:])
			return
		}
		for f := range typ.Fields() {
			visit(prefix+"."+f.Tag.Get("toml"), f.Type)
		}
	}
	visit("", reflect.TypeFor[config.Config]())
	declared := append([]string{"storage.key_command", "qdisk.heuristic.program"}, publicKeys...)
	slices.Sort(keys)
	if !slices.Equal(keys, slices.Sorted(slices.Values(declared))) {
		t.Errorf("the configuration has the keys %q, but these are declared: %q", keys, declared)
	}
}

func TestAConfigurationThatCannotBeParsedIsLeftOut(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"[storage]\nkey_command = canary", `<cluster><fencedevice passwd="canary"/></cluster>`} {
		file := filepath.Join(t.TempDir(), "clusterd.toml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := readConfig(file); err == nil || len(got) > 0 || strings.Contains(err.Error(), "canary") {
			t.Errorf("%s: got %q, %v", text, got, err)
		}
	}
}
