package agent

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestDeclaredSecretsAreMasked(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	install(t, filepath.Join(dir, "fence_fake"), `#!/bin/sh
in=$(cat)
case "$in $*" in *metadata*)
	echo '<resource-agent name="fence_fake"><parameters><parameter name="login"/></parameters>'
	echo '<actions><action name="monitor"/></actions></resource-agent>'
	exit 0
esac
echo "$in" >&2
exit 1
`)
	res, err := New(Config{Node: "n1", Dirs: []string{dir}}).Run(t.Context(),
		Request{Agent: "fence_fake", Action: Monitor, Params: map[string]string{"login": "hush"}, Secrets: []string{"hush"}})
	if err != nil || !strings.Contains(res.Output, "login=") || strings.Contains(res.Output+res.Why, "hush") {
		t.Errorf("got %+v, %v", res, err)
	}
}
