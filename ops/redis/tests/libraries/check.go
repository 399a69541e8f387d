// The sessions of scs work with go-redis and with redigo.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/alexedwards/scs/goredisstore"
	"github.com/alexedwards/scs/redisstore"
	"github.com/alexedwards/scs/v2"
	redigo "github.com/gomodule/redigo/redis"
	"github.com/redis/go-redis/v9"
)

func same(found, expected any) {
	if found != expected {
		panic(fmt.Sprintf("found %v, expected %v", found, expected))
	}
}

func check(store scs.Store) {
	sessions := scs.New()
	sessions.Store = store
	load := func(token, user string) context.Context {
		session, err := sessions.Load(context.Background(), token)
		same(err, nil)
		same(sessions.GetString(session, "user"), user)
		return session
	}
	session := load("", "")
	sessions.Put(session, "user", "ada")
	old, _, err := sessions.Commit(session)
	same(err, nil)
	session = load(old, "ada")
	same(sessions.RenewToken(session), nil)
	renewed, _, err := sessions.Commit(session)
	same(err, nil)
	load(old, "")
	load(renewed, "ada")
	same(sessions.Iterate(context.Background(), sessions.Destroy), nil)
	load(renewed, "")
}

func main() {
	os.Setenv("SSL_CERT_FILE", os.Getenv("REDIS_CA"))
	url := os.Getenv("REDIS_URL")
	options, err := redis.ParseURL(url)
	same(err, nil)
	check(goredisstore.New(redis.NewClient(options)))
	dial := func() (redigo.Conn, error) { return redigo.DialURL(url) }
	ping := func(c redigo.Conn, _ time.Time) error { _, err := c.Do("PING"); return err }
	check(redisstore.New(&redigo.Pool{MaxIdle: 10, Dial: dial, TestOnBorrow: ping}))
}
