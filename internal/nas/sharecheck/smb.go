package sharecheck

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/cloudsoda/go-smb2"
)

// SMB returns the login of a user with a password.
func SMB(user, password string) Login {
	return func(ctx context.Context, conn net.Conn) (Session, error) {
		d := smb2.Dialer{Initiator: &smb2.NTLMInitiator{User: user, Password: password}}
		s, err := d.DialConn(ctx, conn, "localhost")
		if err != nil {
			return nil, fmt.Errorf("log in: %w", err)
		}
		return smbSession{s}, nil
	}
}

type smbSession struct{ *smb2.Session }

// open connects to the share, for which Samba loads its modules, and opens its top directory.
func (s smbSession) open(ctx context.Context, share string) error {
	tree, err := s.WithContext(ctx).Mount(share)
	if err != nil {
		return smbError("connect to the share", err)
	}
	tree = tree.WithContext(ctx)
	_, err = tree.Stat("")
	if failed := tree.Umount(); err == nil && failed != nil {
		return smbError("disconnect from the share", failed)
	} else if err != nil {
		return smbError("open the top directory", err)
	}
	return nil
}

func (s smbSession) logout() error { return s.Logoff() }

func smbError(operation string, err error) error {
	if e, ok := errors.AsType[*os.PathError](err); ok {
		err = e.Err
	}
	err = fmt.Errorf("%s: %w", operation, err)
	if errors.As(err, new(*smb2.ResponseError)) || errors.Is(err, os.ErrNotExist) || errors.Is(err, os.ErrPermission) {
		return refusal{err}
	}
	return err
}
