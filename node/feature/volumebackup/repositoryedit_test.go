package volumebackup

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

func TestAnEditKeepsKeysOnlyForTheirServer(t *testing.T) {
	t.Parallel()
	old := &repository{secrets: secrets{Store: objectstore.Config{Location: "https://a.example/b", AccessKey: "a", SecretKey: "s",
		SessionToken: "t", Region: "r"}}}
	elsewhere := new("https://b.example/b")
	for name, c := range map[string]struct {
		edit api.RepositoryEdit
		want string // the access key, the secret key, the token and the region
	}{
		"nodes":               {api.RepositoryEdit{Nodes: &[]string{"n1"}}, "astr"},
		"bucket":              {api.RepositoryEdit{Location: new("https://A.example/c")}, "astr"},
		"directory":           {api.RepositoryEdit{Location: new("/backup")}, ""},
		"token":               {api.RepositoryEdit{SessionToken: new("T")}, "asTr"},
		"keys":                {api.RepositoryEdit{AccessKey: new("A"), SecretKey: new("S")}, "ASr"},
		"server and keys":     {api.RepositoryEdit{Location: elsewhere, AccessKey: new("A"), SecretKey: new("S")}, "ASr"},
		"server and old keys": {api.RepositoryEdit{Location: elsewhere, AccessKey: new("a"), SecretKey: new("s")}, "refused"},
		"server":              {api.RepositoryEdit{Location: elsewhere, SessionToken: new("")}, "refused"},
		"no TLS":              {api.RepositoryEdit{Location: new("http://a.example/b")}, "refused"},
		"port":                {api.RepositoryEdit{Location: new("https://a.example:8443/b")}, "refused"},
		"proxy":               {api.RepositoryEdit{Proxy: new("http://b.example")}, "refused"},
		"half of the keys":    {api.RepositoryEdit{AccessKey: new("A")}, "refused"},
	} {
		q, err := editedRepository(old, c.edit)
		got := q.AccessKey + q.SecretKey + q.SessionToken + q.Region
		if err != nil {
			got = "refused"
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
