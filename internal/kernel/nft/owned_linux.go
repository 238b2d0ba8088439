package nft

import (
	"fmt"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// Own creates a table that the kernel deletes when release is called or this process exits, however
// it exits. No other program can change the table. It needs Linux 5.13. The table keeps its network
// namespace alive.
func Own(family nftables.TableFamily, name string, netns int, fill func(*Batch)) (release func(), err error) {
	t := NewTable(family, name, netns)
	err = t.conn.do(func(c *nftables.Conn) error {
		const owned = 2 // NFT_TABLE_F_OWNER, which the library cannot set
		table := create(unix.NFT_MSG_NEWTABLE, family, text(unix.NFTA_TABLE_NAME, t.id.Name), number(unix.NFTA_TABLE_FLAGS, owned))
		if err := transact(t.conn.socket, table); err != nil {
			return err
		}
		return t.commit(c, newContents(), fill)
	})
	if err != nil {
		return nil, fmt.Errorf("nftables table %s: %w", t.id.Name, err)
	}
	return t.conn.close, nil
}
