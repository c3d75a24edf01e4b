package console

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func fingerprintOf(der []byte) string {
	return strings.ReplaceAll(fmt.Sprintf("% X", sha256.Sum256(der)), " ", ":")
}

// served returns the fingerprint of the certificate that the node presents, or "" if it does not
// serve the console.
func served(n *cluster.Node) string {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: patience}, "tcp", address(n), &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		return ""
	}
	defer conn.Close()
	return fingerprintOf(conn.ConnectionState().PeerCertificates[0].Raw)
}

func awaitServed(c *cluster.Cluster, n *cluster.Node, what, fingerprint string) {
	c.Wait(what, patience, func() (bool, string) {
		got := served(n)
		return got == fingerprint, got
	})
}

// workerPID returns the pid of the last web worker that the node has started, or 0.
func workerPID(n *cluster.Node) (pid int) {
	for _, m := range regexp.MustCompile(`started the web worker.*"pid": (\d+)`).FindAllStringSubmatch(n.Logs(), -1) {
		pid, _ = strconv.Atoi(m[1]) // it has only digits
	}
	return pid
}

func TestWorkerLifeCycle(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n := c.Nodes[0]

	// The port is free before the first link. While the test holds it, status names the cause.
	taken, err := net.Listen("tcp", address(n))
	if err != nil || workerPID(n) != 0 {
		t.Fatalf("the console runs before the first link: %v", err)
	}
	defer taken.Close()
	if _, err := api.Post[api.WebLink](t.Context(), n.API(), api.PathWebLinks, api.WebLinkCreate{}); err != nil {
		t.Fatal(err)
	}
	c.Wait("advice about the port", patience, func() (bool, string) {
		s, err := n.Status()
		return strings.Contains(cluster.JSON(s), string(api.ProblemWebUnavailable)), fmt.Sprint(err)
	})
	taken.Close()
	c.Wait("the console starts", patience, func() (bool, string) {
		s, err := api.Get[api.WebStatus](t.Context(), n.API(), api.PathWebStatus)
		return len(s.Consoles) == 1 && s.Consoles[0].Error == "", fmt.Sprint(s, err)
	})
	link, _ := newLink(t, n, "")
	awaitServed(c, n, "the certificate that web link has printed", link.Fingerprint)
	ann := newUser(t, n, "ann", api.RoleAdmin)

	pid := workerPID(n)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil || regexp.MustCompile(`(?m)^[UG]id:.*\b0\b`).Match(status) ||
		!strings.Contains(string(status), "CapEff:\t0000000000000000") {
		t.Errorf("the worker has privileges: %v\n%s", err, status)
	}
	if priority, err := syscall.Getpriority(syscall.PRIO_PROCESS, pid); err != nil || priority > 20 {
		t.Errorf("the worker has the nice value %d: %v", 20-priority, err)
	}
	other := api.Dial(filepath.Join(n.Run, "web", "control.sock"))
	defer other.Close()
	if _, err := api.Post[api.Done](t.Context(), other, "/worker/ready", nil); err == nil ||
		api.AsError(err).Code != api.CodeDenied {
		t.Errorf("another process uses the worker's socket: %v", err)
	}
	redirect, err := ann.client.Get("http://" + address(n) + "/volumes?q=a")
	if err != nil || redirect.Header.Get("Location") != "https://"+address(n)+"/volumes?q=a" {
		t.Fatalf("plain HTTP is not redirected: %v, %v", redirect, err)
	}
	redirect.Body.Close()
	if r := ann.get(api.PathNodes).ok(); r.ProtoMajor != 2 {
		t.Errorf("the console uses %s", r.Proto)
	}

	// The certificate and the session survive the death of either process.
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	c.Wait("a new worker", patience, func() (bool, string) { return workerPID(n) != pid, "" })
	awaitServed(c, n, "the new worker", link.Fingerprint)
	n.KillControl()
	awaitServed(c, n, "the worker exits with its control process", "")
	n.Start()
	awaitServed(c, n, "the worker of the new control process", link.Fingerprint)
	ann.client.CloseIdleConnections()
	c.Wait("the session is valid", patience, func() (bool, string) {
		r := ann.get(api.PathWebSession)
		return r.StatusCode == http.StatusOK, r.String()
	})

	adm(t, n, "web disable")
	awaitServed(c, n, "the console stops", "")
	newLink(t, n, "")
	ann.client.CloseIdleConnections()
	ann.get(api.PathWebSession).refused(http.StatusUnauthorized, api.ReasonNoSession)
	ann.login("ann", password, "").ok()
}

// writeCertificate writes a new certificate and its key to dir, and returns the fingerprint.
func writeCertificate(t *testing.T, dir string) string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{DNSNames: []string{"san.example.org"}, NotAfter: time.Now().Add(time.Hour)}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	private, keyErr := x509.MarshalPKCS8PrivateKey(key)
	if err := errors.Join(certErr, keyErr,
		os.WriteFile(dir+"/cert", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600),
		os.WriteFile(dir+"/key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), 0o600)); err != nil {
		t.Fatal(err)
	}
	return fingerprintOf(cert)
}

func TestCertificatesAndNames(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n, dir := c.Nodes[0], t.TempDir()
	link, _ := newLink(t, n, "")
	own := writeCertificate(t, dir)
	pki := filepath.Join(n.Dir, "data", "pki")
	for _, bad := range []api.WebCertificateSet{
		{CertFile: dir + "/cert"}, {CertFile: "cert", KeyFile: "key"}, {CertFile: dir + "/cert", KeyFile: dir + "/cert"},
		{CertFile: dir, KeyFile: dir + "/key"}, {CertFile: pki + "/node.crt", KeyFile: pki + "/node.key"},
	} {
		_, err := api.Post[api.WebCertificate](t.Context(), n.API(), api.PathWebCertificate, bad)
		if err == nil || api.AsError(err).Code != api.CodeUsage {
			t.Errorf("%+v: %v", bad, err)
		}
	}
	awaitServed(c, n, "refused files change nothing", link.Fingerprint)

	adm(t, n, "web cert set "+dir+"/cert "+dir+"/key")
	awaitServed(c, n, "the selected certificate", own)
	if err := os.WriteFile(dir+"/key", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	c.Wait("the damaged key is reported", patience, func() (bool, string) {
		s, err := api.Get[api.WebStatus](t.Context(), n.API(), api.PathWebStatus)
		return err == nil && s.Consoles[0].Certificate.Error != "", fmt.Sprint(s, err)
	})
	awaitServed(c, n, "the last valid certificate", own)
	awaitServed(c, n, "the renewed certificate", writeCertificate(t, dir))
	adm(t, n, "web cert reset")
	awaitServed(c, n, "the self-signed certificate", link.Fingerprint)

	b := newBrowser(t, n)
	awaitStatus := func(host string, want int) {
		c.Wait(fmt.Sprintf("status %d for %s", want, host), patience, func() (bool, string) {
			r := b.do(http.MethodGet, "/login", nil, "Host", host)
			return r.StatusCode == want, r.String()
		})
	}
	awaitStatus(n.Name+":7426", http.StatusOK)
	awaitStatus("san.example.org:7426", http.StatusMisdirectedRequest)
	adm(t, n, "web name add SAN.example.org. --node "+n.Name)
	awaitStatus("san.example.org:7426", http.StatusOK)
	if link, _ := newLink(t, n, ""); !strings.HasPrefix(link.URL, "https://san.example.org:7426/enter#") {
		t.Errorf("the link is %s", link.URL)
	}
	adm(t, n, "web name remove san.example.org")
	awaitStatus("san.example.org:7426", http.StatusMisdirectedRequest)
}

func TestFrozenWorkerIsReplaced(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n := c.Nodes[0]
	link, _ := newLink(t, n, "")
	frozen, err := os.FindProcess(workerPID(n))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = frozen.Kill() }) // fails if the node has killed it
	if err := frozen.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	c.Wait("a new worker", 45*time.Second, func() (bool, string) { return workerPID(n) != frozen.Pid, "" })
	awaitServed(c, n, "the new worker", link.Fingerprint)
}
