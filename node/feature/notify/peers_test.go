package notify

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"testing"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// onePeer is a node whose only peer is n3.
type onePeer struct {
	localnode.Host
	client *api.Client
}

func (onePeer) Peers() []localnode.Peer             { return []localnode.Peer{{Name: "n3", API: "n3:7420"}} }
func (h onePeer) Client(localnode.Peer) *api.Client { return h.client }

// A machine that this node does not trust, such as a node that a key rotation has excluded, proves
// nothing about the cluster. Only a refusal by a trusted peer means that this node was removed.
func TestUntrustedPeerDoesNotSuppressAnOutage(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		httpapi.WriteError(w, api.Errorf(api.CodeDenied, "", "the node was removed"))
	}))
	server.Config.ErrorLog = zap.NewStdLog(zap.NewNop())
	server.StartTLS()
	defer server.Close()
	for _, trusted := range []bool{true, false} {
		config := server.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
		if !trusted {
			config.VerifyConnection = func(tls.ConnectionState) error { return &pki.RefusedError{Text: "retired authority"} }
		}
		client, n := api.DialTLS(server.Listener.Addr().String(), config), &notifier{}
		n.Host = onePeer{client: client}
		if sends := hasTurn("n1", api.ProblemClusterNoQuorum, n.queryPeers(t.Context()), 0); sends == trusted {
			t.Errorf("the peer is trusted: %v; the outage is reported: %v", trusted, sends)
		}
		client.Close()
	}
}
