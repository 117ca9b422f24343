package ticketing.junit;

import java.lang.reflect.AnnotatedElement;
import java.util.Arrays;
import java.util.Optional;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ExtensionContext.Namespace;
import org.junit.jupiter.api.extension.ExtensionContext.Store;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;
import ticketing.TicketBroker;

/** Implements {@link TicketingTest}. It names Spring's types in strings, as they may be absent. */
final class TicketingExtension implements ParameterResolver, BeforeEachCallback {
  private static final Namespace NAMESPACE = Namespace.create(TicketingExtension.class);

  /** By default JUnit gives a constructor the class's context, which all its tests share. */
  @Override
  public ExtensionContextScope getTestInstantiationExtensionContextScope(ExtensionContext root) {
    return ExtensionContextScope.TEST_METHOD;
  }

  @Override
  public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
    Class<?> type = parameter.getParameter().getType();
    return (type == TemporaryNode.class || type == TicketBroker.class)
        && !isAutowired(parameter.getParameter())
        && !isAutowired(parameter.getDeclaringExecutable());
  }

  @Override
  public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
    Store store = context.getStore(NAMESPACE);
    TemporaryNode node =
        existingNode(context)
            .orElseGet(() ->
                store.computeIfAbsent(
                    TemporaryNode.class, _ -> new TemporaryNode(), TemporaryNode.class));
    if (parameter.getParameter().getType() == TemporaryNode.class) {
      return node;
    }
    TicketBroker broker = node.broker();
    store.put(broker, broker); // JUnit closes what its store holds.
    return broker;
  }

  @Override
  public void beforeEach(ExtensionContext context) {
    existingNode(context).filter(TemporaryNode::isStopped).ifPresent(TemporaryNode::start);
  }

  private static Optional<TemporaryNode> existingNode(ExtensionContext context) {
    if (isSpringTest(context)) {
      return Optional.of(SpringSupport.node(context));
    }
    return Optional.ofNullable(
        context.getStore(NAMESPACE).get(TemporaryNode.class, TemporaryNode.class));
  }

  private static boolean isSpringTest(ExtensionContext context) {
    return Stream.<Class<?>>iterate(
            context.getRequiredTestClass(), type -> type != null, Class::getEnclosingClass)
        .flatMap(
            type -> AnnotationSupport.findRepeatableAnnotations(type, ExtendWith.class).stream())
        .flatMap(annotation -> Arrays.stream(annotation.value()))
        .anyMatch(extension -> "SpringExtension".equals(extension.getSimpleName()));
  }

  private static boolean isAutowired(AnnotatedElement element) {
    return Arrays.stream(element.getAnnotations())
        .anyMatch(each -> each.annotationType().getName().startsWith("org.springframework.beans."));
  }
}
