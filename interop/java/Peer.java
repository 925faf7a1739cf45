import com.fasterxml.jackson.databind.ObjectMapper;
import io.github.cuihairu.redis.streaming.mq.Message;
import io.github.cuihairu.redis.streaming.mq.MessageConsumer;
import io.github.cuihairu.redis.streaming.mq.MessageHandleResult;
import io.github.cuihairu.redis.streaming.mq.MessageProducer;
import io.github.cuihairu.redis.streaming.mq.MessageQueueFactory;
import io.github.cuihairu.redis.streaming.mq.config.MqOptions;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/**
 * The Java side of cli/tests/cli/java/switch.rs. {@code Peer ADDRESS produce} sends each line of its input to the topic t.
 * {@code Peer ADDRESS consume} adds the number in each handled message to the list "handled", until its input ends.
 */
public final class Peer {
    private static final Pattern NUMBER = Pattern.compile("\\d+");

    private Peer() {}

    public static void main(String[] args) throws Exception {
        Config config = new Config();
        config.useSingleServer().setAddress("redis://" + args[0]).setTimeout(30_000);
        RedissonClient redis = Redisson.create(config);
        MessageQueueFactory factory = new MessageQueueFactory(redis, MqOptions.builder().defaultPartitionCount(4).build());
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        if (args[1].equals("produce")) {
            produce(factory.createProducer(), input);
        } else {
            MessageConsumer consumer = factory.createConsumer();
            consumer.subscribe("t", "g", message -> handle(message, redis.getList("handled", StringCodec.INSTANCE)));
            consumer.start();
            input.readLine();
            consumer.close();
        }
        redis.shutdown();
    }

    private static void produce(MessageProducer producer, BufferedReader input) throws Exception {
        ObjectMapper json = new ObjectMapper();
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            int number = number(line);
            producer.send("t", "k" + number % 17, number % 3 == 0 ? json.readValue(line, Map.class) : line).get();
        }
    }

    private static MessageHandleResult handle(Message message, List<String> handled) {
        int number = number(message.getPayload().toString());
        if (number % 7 == 0 && message.getRetryCount() < 2) {
            return MessageHandleResult.RETRY;
        }
        if (number % 13 == 0) {
            return MessageHandleResult.DEAD_LETTER;
        }
        handled.add(Integer.toString(number));
        return MessageHandleResult.SUCCESS;
    }

    private static int number(String text) {
        return Integer.parseInt(NUMBER.matcher(text).results().findFirst().orElseThrow().group());
    }
}
