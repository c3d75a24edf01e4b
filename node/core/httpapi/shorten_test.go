package httpapi_test

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

func TestErrorsDoNotRepeatHugeInput(t *testing.T) {
	t.Parallel()
	name, w := strings.Repeat("x", 500_000), httptest.NewRecorder()
	httpapi.WriteError(w, api.Errorf(api.CodeNotFound, "clusteradm volume create "+name, "volume %q not found", name))
	if body := w.Body.String(); len(body) > 2000 || !strings.Contains(body, "not found") {
		t.Errorf("the response has %d bytes: %.300s", len(body), body)
	}
}
