package integration

import (
	"context"
	"reflect"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// shiftRevisions makes a client see the current revision as 1, which is where etcd starts. It
// subtracts a constant, so it hides neither a gap nor a wrong order.
func shiftRevisions(t testutil.TB, leader *member) grpc.DialOption {
	client, err := NewClient(t, clientv3.Config{Endpoints: []string{leader.address}})
	check(t, err)
	defer client.Close()
	response, err := client.Get(context.Background(), "any")
	check(t, err)
	codec := shiftingCodec{offset: response.Header.Revision - 1}
	return grpc.WithDefaultCallOptions(grpc.ForceCodec(codec))
}

type shiftingCodec struct{ offset int64 }

type message interface {
	Marshal() ([]byte, error)
	Unmarshal([]byte) error
}

func (shiftingCodec) Name() string { return "proto" }

// Marshal shifts a copy, because the client may send the request again.
func (c shiftingCodec) Marshal(request any) ([]byte, error) {
	data, err := request.(message).Marshal()
	if err != nil {
		return nil, err
	}
	shifted := reflect.New(reflect.TypeOf(request).Elem()).Interface().(message)
	if err := (shiftingCodec{-c.offset}).Unmarshal(data, shifted); err != nil {
		return nil, err
	}
	return shifted.Marshal()
}

func (c shiftingCodec) Unmarshal(data []byte, response any) error {
	err := response.(message).Unmarshal(data)
	c.shift(reflect.ValueOf(response))
	return err
}

func (c shiftingCodec) shift(value reflect.Value) {
	switch value.Kind() {
	case reflect.Pointer, reflect.Interface:
		c.shift(value.Elem())
	case reflect.Slice:
		for i := 0; value.Type().Elem().Kind() == reflect.Pointer && i < value.Len(); i++ {
			c.shift(value.Index(i))
		}
	case reflect.Struct:
		for i := range value.NumField() {
			field := value.Field(i)
			if !strings.HasSuffix(value.Type().Field(i).Name, "Revision") {
				c.shift(field)
			} else if field.Int() > 0 {
				field.SetInt(field.Int() - c.offset)
			}
		}
	}
}
