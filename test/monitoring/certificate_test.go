package monitoring

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const (
	patience      = 2 * time.Minute
	usageExitCode = 2
)

// run runs a command of clusteradm on a running node. It repeats the command until it succeeds,
// because the cluster may be electing a leader.
func run(t *testing.T, c *cluster.Cluster, format string, args ...any) (out string) {
	t.Helper()
	command := "clusteradm " + fmt.Sprintf(format, args...)
	c.Wait(command, patience, func() (bool, string) {
		var err error
		out, err = c.Leader().Command(t.Context(), command)
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == usageExitCode {
			t.Fatalf("%s: %s", command, out)
		}
		if err != nil {
			time.Sleep(500 * time.Millisecond)
		}
		return err == nil, out
	})
	return out
}

// scrape reads the metrics of a node as an ordinary TLS client that expects the given host.
func scrape(t *testing.T, certs string, n *cluster.Node, host string) (string, error) {
	t.Helper()
	cert, err := tls.LoadX509KeyPair(filepath.Join(certs, pki.CertFile), filepath.Join(certs, pki.KeyFile))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(read(t, filepath.Join(certs, pki.CAFile))))
	client := &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true,
		TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: roots, ServerName: host,
			Certificates: []tls.Certificate{cert}}}}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+n.IP+":7420/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	r, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err == nil && r.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", r.Status, body)
	}
	return string(body), err
}

// TestScrapeVerifies scrapes a node that has the CA key and a node that does not, with a viewer's
// certificate and full verification, through everything that changes a server certificate.
func TestScrapeVerifies(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 2)
	signer, other := c.Nodes[0], c.Nodes[1]
	const noVote = "[roles]\nvoter = false"
	other.WriteConfig(noVote)
	c.Start()
	c.Found()
	certs := filepath.Join(t.TempDir(), "first")
	run(t, c, "user create prometheus %s --role viewer", certs)
	verifies := func(when string, nodes ...*cluster.Node) (metrics string) {
		t.Helper()
		for _, n := range nodes {
			for _, host := range []string{n.IP, n.Name} {
				c.Wait(n.Name+" verifies as "+host+" "+when, patience, func() (bool, string) {
					var err error
					metrics, err = scrape(t, certs, n, host)
					return err == nil, fmt.Sprint(err)
				})
			}
		}
		return metrics
	}
	verifies("after the join", signer, other)
	if _, err := os.Stat(filepath.Join(other.Dir, "data", "pki", pki.CAKeyFile)); err == nil {
		t.Fatal("the node without a vote has the CA key, so the test does not cover the request for a certificate")
	}
	for _, host := range []string{signer.IP, signer.Name} {
		if _, err := scrape(t, certs, other, host); err == nil {
			t.Errorf("%s verifies as %s", other.Name, host)
		}
	}

	// Without server.crt, the directory is that of an earlier release.
	other.Stop()
	if err := os.Remove(filepath.Join(other.Dir, "data", "pki", pki.ServerCertFile)); err != nil {
		t.Fatal(err)
	}
	other.Start()
	verifies("without a stored certificate", other)

	for _, n := range c.Nodes {
		n.Stop()
		before := n.IP
		if n.Move(c.Spare()); n == other {
			n.WriteConfig(noVote)
		}
		n.Start()
		if n == signer {
			c.Leader()
			if _, err := api.Post[api.Done](t.Context(), other.API(), api.PathNodes+"/"+n.Name+"/address",
				api.NodeAddress{Address: n.IP}); err != nil {
				t.Fatal(err)
			}
		}
		verifies("at a new address", n)
		if _, err := scrape(t, certs, n, before); err == nil {
			t.Errorf("%s still verifies for its former address", n.Name)
		}
	}

	run(t, c, "cluster rotate-keys --yes")
	certs = filepath.Join(t.TempDir(), "second")
	run(t, c, "user certificate prometheus %s", certs)
	verifies("after a key rotation", signer, other)

	// A node without quorum can be scraped, and claims nothing about the cluster.
	signer.Kill()
	c.Wait("the node reports the loss of quorum", patience, func() (bool, string) {
		metrics, err := scrape(t, certs, other, other.IP)
		if err != nil || !strings.Contains(metrics, "\nblockhouse_quorate 0\n") {
			return false, fmt.Sprint(err, metrics)
		}
		for _, name := range []string{"blockhouse_cluster_health", "blockhouse_node_state", "blockhouse_active_nodes"} {
			if strings.Contains(metrics, name) {
				t.Fatalf("a node without quorum exports %s", name)
			}
		}
		return strings.Contains(metrics, "\nblockhouse_disk_free_bytes{") &&
			strings.Contains(metrics, `blockhouse_problems{code="cluster.no-quorum"`), metrics
	})

	// A node that starts alone presents the stored certificate. It refuses the request after the
	// handshake if the user is only in the part of the Raft log that it cannot apply yet.
	other.Kill()
	other.Start()
	c.Wait("the stored certificate verifies", patience, func() (bool, string) {
		body, err := scrape(t, certs, other, other.IP)
		var refusal struct{ Error api.Error }
		return err == nil || json.Unmarshal([]byte(body), &refusal) == nil && refusal.Error.Code == api.CodeNoQuorum,
			fmt.Sprint(err)
	})
}
