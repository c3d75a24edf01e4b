package existing

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestDifferences(t *testing.T) {
	var d Differences
	d.Compare("options", map[string]string{}, map[string]string(nil))
	d.CompareSets("nodes", []string{"n2", "n1"}, []string{"n1", "n2", "n1"})
	if e := d.Explain(api.Errorf(api.CodeExists, "", "x exists")); e.Reason != api.ReasonIdentical || e.Message != "x exists" {
		t.Errorf("equal values: %+v", e)
	}
	d.Compare("secret", "old-secret", "new-secret")
	d.CompareSets("nodes", []string{"n1"}, nil)
	e := d.Explain(api.Errorf(api.CodeExists, "", "x exists"))
	if e.Reason != api.ReasonMismatch || e.Message != "x exists (the request differs in: secret, nodes)" {
		t.Errorf("different values: %+v", e)
	}
}
