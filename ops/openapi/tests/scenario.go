// The scenario of ../README.md, with the client of openapi-generator for Go.
package main

import (
	"context"
	"errors"
	"io"
	"log"
	"os"
	"reflect"
	"slices"
	"strconv"

	dynkv "github.com/GIT_USER_ID/GIT_REPO_ID"
)

const bucket = "go"
const yearMs int64 = 365 * 24 * 60 * 60 * 1000

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func done[T, R any](value T, _ R, err error) T {
	return must(value, err)
}

func same[T any](what string, found, expected T) {
	if !reflect.DeepEqual(found, expected) {
		log.Panicf("%s: %v instead of %v", what, found, expected)
	}
}

// The client takes and returns values as files.
func file(value string) *os.File {
	file := must(os.CreateTemp("", "value"))
	must(file.WriteString(value))
	must(file.Seek(0, io.SeekStart))
	return file
}

// The client returns each status from 300 on as an error, with the decoded answer in it.
func model[T any](err error) T {
	var answer *dynkv.GenericOpenAPIError
	if !errors.As(err, &answer) || answer.Model() == nil {
		log.Panicf("no decoded answer: %v", err)
	}
	return answer.Model().(T)
}

func main() {
	configuration := dynkv.NewConfiguration()
	configuration.Servers = dynkv.ServerConfigurations{{URL: os.Args[1]}}
	api, ctx := dynkv.NewAPIClient(configuration).DefaultAPI, context.Background()
	put := func(key, value string) dynkv.ApiPutRequest {
		return api.Put(ctx, bucket, key).Body(file(value)).W(3)
	}
	get := func(key string) string {
		return string(must(io.ReadAll(done(api.Get(ctx, bucket, key).ReadQuorum(3).Execute()))))
	}

	done(put("a/b ü", "grüße").Execute())
	same("text", get("a/b ü"), "grüße")
	done(put("binary", "\x00\xff\xfe\n").Execute())
	same("binary", get("binary"), "\x00\xff\xfe\n")
	for _, key := range []string{"application/json", "text/plain"} {
		typed := dynkv.Operation{Op: "put", Key: &key, ContentType: &key}
		typed.SetBucket(bucket)
		typed.SetValue(`{"a": 1}`)
		_, _, err := api.Batch(ctx).Body(string(must(typed.MarshalJSON()))).Execute()
		must(0, err)
		same(key, get(key), `{"a": 1}`)
	}
	_, _, err := api.Get(ctx, bucket, "absent").Execute()
	same("absent", model[dynkv.Problem](err).Code, "absent")

	done(put("siblings", "text").Ttl("365d").Execute())
	done(put("siblings", "\xff").Ttl("365d").Blind("true").Execute())
	_, _, err = api.Get(ctx, bucket, "siblings").Execute()
	fetched := model[dynkv.Fetched](err)
	var values []string
	for _, sibling := range fetched.Siblings {
		values = append(values, sibling.GetValue()+sibling.GetValueBase64())
		same("ttl of a sibling", sibling.GetTtlMs() > yearMs/2, true)
	}
	slices.Sort(values)
	same("siblings", values, []string{"/w==", "text"})
	done(put("siblings", "merged").DynkvContext(fetched.Context).Execute())
	same("merged", get("siblings"), "merged")

	done(put("long", "v").ExpiresMs(4102444800000).Execute())
	_, answer, err := api.Get(ctx, bucket, "long").Execute()
	expiresMs := must(answer, err).Header.Get("Dynkv-Expires-Ms")
	same("expiry", must(strconv.ParseInt(expiresMs, 10, 64)), 4102444800000)
	var change dynkv.BucketChange
	change.SetTtlMs(dynkv.BucketChangeTtlMs{Int64: dynkv.PtrInt64(yearMs)})
	properties := done(api.SetBucket(ctx, "go-ttl").BucketChange(change).Execute())
	same("ttl of a bucket", properties.GetTtlMs(), yearMs)

	assign := dynkv.NewAssignEdit("assign", "size")
	assign.SetValue("large")
	binary := dynkv.NewAssignEdit("assign", "logo")
	binary.SetValueBase64("/w==")
	edit := func(edits ...dynkv.Edit) {
		done(api.ChangeMap(ctx, bucket, "map").Change(*dynkv.NewChange(edits)).W(3).Execute())
	}
	edit(
		dynkv.AssignEditAsEdit(assign),
		dynkv.AssignEditAsEdit(binary),
		dynkv.IncrementEditAsEdit(dynkv.NewIncrementEdit("increment", "milk", 1<<40)),
		dynkv.InsertEditAsEdit(dynkv.NewInsertEdit("insert", "eggs")),
	)
	edit(dynkv.RemoveEditAsEdit(dynkv.NewRemoveEdit("remove", "eggs")))
	fields := done(api.GetMap(ctx, bucket, "map").ReadQuorum(3).Execute()).Fields
	logo, size, milk := fields["logo"], fields["size"], fields["milk"]
	same("fields", len(fields), 3)
	same("binary value", logo.GetValueBase64(), "/w==")
	same("value", size.GetValue(), "large")
	same("quantity", milk.GetQuantity(), 1<<40)

	var addition dynkv.CounterChange
	addition.SetAdd(1 << 40)
	addition.SetWindow(dynkv.CounterChangeWindow{String: dynkv.PtrString("1h")})
	counted := done(api.ChangeCounter(ctx, bucket, "counter").CounterChange(addition).W(3).Execute())
	same("sum", counted.GetValue(), 1<<40)
	touched := done(api.Touch(ctx, bucket, "counter").Ttl("365d").Execute())
	same("touch", touched.GetTtlMs() > yearMs/2, true)
	counter := done(api.GetCounter(ctx, bucket, "counter").Touch("1h").Execute())
	same("counter", counter.GetValue(), 1<<40)
}
