package token

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestReadAcceptsAByteOrderMarkAndCRLF(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "web1.token")
	want := api.HostToken{Name: "web1", Addresses: []string{"192.0.2.1:7420"}, Cert: "first\nsecond\n"}
	if err := Write(file, want); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte("\ufeff"+strings.ReplaceAll(string(b), "\n", "\r\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := Read(file); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}
