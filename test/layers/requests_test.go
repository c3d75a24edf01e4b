package layers

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// mayUseRequests maps the files below node/feature that may mention http.Request to the reason.
var mayUseRequests = map[string]string{
	"access/audit.go":      "it records the connection of a request for the guard",
	"access/requests.go":   "the guard, which limits connections and records responses",
	"access/sessions.go":   "it records the connection of a login",
	"images/exportread.go": "it streams the bytes of exports",
	"images/relay.go":      "it streams the bytes of volumes",
	"notify/webhook.go":    "it is an HTTP client",
	"users/guard.go":       "the guard of browsers",
	"users/limits.go":      "it queues the connections of browsers",
	"users/login.go":       "it manages cookies",
	"users/socket.go":      "it serves the connections of the web worker",
	"watch/stream.go":      "it streams changes",
}

// A handler that reads the request itself would bypass the validation of package httpapi.
func TestFeaturesGetDecodedRequests(t *testing.T) {
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	tree, request := os.DirFS(path.Join(root, "node/feature")), regexp.MustCompile(`\bhttp\.Request\b`)
	err = fs.WalkDir(tree, ".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(file) != ".go" || strings.HasSuffix(file, "_test.go") {
			return err
		}
		source, err := fs.ReadFile(tree, file)
		if request.Match(source) && mayUseRequests[file] == "" {
			t.Errorf("node/feature/%s uses http.Request; write an httpapi.Func, or give the reason in mayUseRequests", file)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
