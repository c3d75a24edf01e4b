package verbs

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// checkRemote fills in the defaults of --addr. Other commands check that flag to detect a remote
// daemon.
func (a *app) checkRemote(c *cobra.Command) error {
	if a.certs == "" && c.Flags().Changed("certs") && !c.Flags().Changed("addr") {
		// An unset variable in a script must not make a request run as root instead of with a
		// token.
		return usagef("", "--certs is empty: specify a token file, or omit the flag to use the local socket")
	}
	if _, _, err := net.SplitHostPort(a.addr); a.addr != "" && err != nil {
		a.addr = net.JoinHostPort(strings.Trim(a.addr, "[]"), apiPort)
	}
	if a.addr != "" || a.certs == "" {
		return nil
	}
	if fi, err := os.Stat(a.certs); err == nil && fi.IsDir() {
		return nil // the caller reports that --addr is missing
	}
	t, err := token.Read(a.certs)
	if _, known := errors.AsType[*api.Error](err); err != nil && !known {
		return fileError("--certs", err)
	}
	if err == nil {
		a.addr, a.anyNode = t.Addresses[0], true
	}
	return err
}

// remoteClient returns the client for --certs, which names the directory of a user's certificate or
// the file of a token. The server must be a node of the same cluster. Its address is not checked,
// because certificates name nodes and not addresses.
func (a *app) remoteClient() (*api.Client, error) {
	if isFile(a.certs) {
		c, err := a.tokenClient(a.certs)
		if err != nil {
			return nil, err
		}
		if !a.anyNode {
			c.SetAddresses([]string{a.addr})
		}
		return c.Client, nil
	}
	f, err := pki.LoadFiles(a.certs)
	if err != nil {
		return nil, api.Errorf(api.CodeUsage, advice.Shell("ls -l %s", a.certs), "--certs %s: %v", a.certs, err)
	}
	return api.DialTLS(a.addr, f.ClientTLS(time.Now, pki.Want{Role: pki.Node})), nil
}

func isFile(path string) bool {
	fi, err := os.Stat(path)
	return err == nil && !fi.IsDir()
}

// tokenClient returns a client for the token in a file. It stores updates of the token in that
// file.
func (a *app) tokenClient(file string) (*token.Client, error) {
	t, err := token.Read(file)
	if err != nil {
		return nil, err
	}
	c, err := token.Dial(t, func(next api.HostToken) {
		if fi, err := os.Lstat(file); err != nil || !fi.Mode().IsRegular() {
			return // a pipe, or a link that another tool manages
		}
		if now, err := token.Read(file); err != nil || now.Key != t.Key {
			return // another command has stored a new token meanwhile
		}
		if err := token.Write(file, next); err != nil {
			a.warn("cannot save the cluster's new addresses or CA certificate in " + file + ": " + err.Error())
		}
	})
	if err != nil {
		return nil, api.Errorf(api.CodeUsage, advice.Run("host token create %s FILE", t.Name)+", on a node", "%s: %v", file,
			err)
	}
	return c, nil
}

// createToken requests a token for a new key, and writes both to a new file. It creates the file
// first, because the request may invalidate the previous token.
func createToken(command, name, file string, request func(csr string) (api.HostToken, error)) (t api.HostToken, err error) {
	if file == "-" {
		return t, usagef("", "%s: a token cannot be written to standard output; specify a file name", command)
	}
	csr, key, err := pki.NewCSR(name)
	if err != nil {
		return t, err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return t, fileError(command, err)
	}
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return t, api.Errorf(api.CodeExists, advice.Shell("rm %s", file)+", unless it is still needed",
			"%s: %s already exists", command, file)
	}
	if err != nil {
		return t, fileError(command, err)
	}
	if err = f.Close(); err == nil {
		t, err = request(string(csr))
	}
	t.Key = string(key)
	if err == nil {
		err = token.Write(file, t)
	}
	if err != nil {
		_ = os.Remove(file) // it is empty
	}
	return t, err
}

// createCertificate requests a certificate for a new key, and writes both to a new directory.
func createCertificate(command, name, dir string, request func(csr string) (api.Certificate, error)) (c api.Certificate,
	err error) {
	if old, err := os.ReadDir(dir); err == nil && len(old) > 0 {
		return c, api.Errorf(api.CodeExists, advice.Run("%s %s DIR", command, name)+", with a new directory",
			"%s is not empty", dir)
	}
	csr, key, err := pki.NewCSR(name)
	if err != nil {
		return c, err
	}
	_, missing := os.Lstat(dir)
	keyFile := filepath.Join(dir, pki.KeyFile)
	if err := pki.WriteFile(keyFile, key, 0o600); err != nil {
		return c, fileError(command, err)
	}
	if c, err = request(string(csr)); err != nil {
		_ = os.Remove(keyFile)
		if missing != nil {
			_ = os.Remove(dir)
		}
		return c, err
	}
	return c, pki.SaveFiles(dir, []byte(c.Cert), key, []byte(c.CAs))
}
