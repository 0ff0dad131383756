import bftsmart.tom.MessageContext;
import bftsmart.tom.ServiceReplica;
import bftsmart.tom.server.defaultservices.DefaultRecoverable;

/** A BFT-SMaRt replica without a state. Its replies are empty. Its argument is its id. */
public final class SmartReplica extends DefaultRecoverable {
    public static void main(String[] words) {
        SmartReplica service = new SmartReplica();
        new ServiceReplica(Integer.parseInt(words[0]), service, service);
    }

    @Override
    public byte[][] appExecuteBatch(byte[][] requests, MessageContext[] contexts, boolean ordered) {
        return new byte[requests.length][0];
    }

    @Override
    public byte[] appExecuteUnordered(byte[] request, MessageContext context) {
        return new byte[0];
    }

    @Override
    public byte[] getSnapshot() {
        return new byte[0];
    }

    @Override
    public void installSnapshot(byte[] snapshot) {}
}
