package apigen

import (
	"bytes"
	"flag"
	"os"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

var update = flag.Bool("update", false, "rewrite the generated files")

func generate(t *testing.T) (m *model, openAPI []byte) {
	t.Helper()
	m, err := newModel("../../api", api.Routes)
	if err != nil {
		t.Fatal(err)
	}
	if openAPI, err = m.openAPI(); err != nil {
		t.Fatal(err)
	}
	return m, openAPI
}

func TestGeneratedFilesAreCurrent(t *testing.T) {
	m, openAPI := generate(t)
	for path, want := range map[string][]byte{"../../api/openapi.json": openAPI, "../../webui/app/api.gen.ts": m.typeScript(),
		"../../webui/app/paths.gen.ts": m.paths()} {
		if *update {
			if err := os.WriteFile(path, want, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s is outdated (%v); run: go test ./test/apigen -update", path, err)
		}
	}
}
